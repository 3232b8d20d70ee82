// A library for LD_PRELOAD. It fails each read of the middle byte of the file that BAD_SECTOR_LINK is a hard link to.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    struct stat bad, own;
    if (stat(getenv("BAD_SECTOR_LINK"), &bad) == 0 && fstat(file, &own) == 0 && own.st_ino == bad.st_ino &&
        offset <= bad.st_size / 2 && bad.st_size / 2 < offset + (off64_t)count) {
        errno = EIO;
        return -1;
    }
    return syscall(SYS_pread64, file, bytes, count, offset);
}

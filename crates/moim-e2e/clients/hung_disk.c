// A library for LD_PRELOAD. It blocks writes and syncs while the file that HUNG_DISK_MARKER names exists.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void hang(void) {
    while (access(getenv("HUNG_DISK_MARKER"), F_OK) == 0) usleep(20000);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    hang();
    return syscall(SYS_pwrite64, file, bytes, count, offset);
}

int fsync(int file) {
    hang();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    hang();
    return syscall(SYS_fdatasync, file);
}

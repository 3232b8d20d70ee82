// Usage: slow_syncs MICROSECONDS PROGRAM [ARGUMENT...]
//
// Runs a program in this process, and delays each of its syncs. A sync is fsync, fdatasync, or a
// pwrite to a file with O_DSYNC. A seccomp filter hands those calls to a child process, which lets
// them continue after the delay. Unlike LD_PRELOAD, that also works for a static program.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

// The number of syncs that can wait at the same time.
#define THREADS 8

static int listener;
static int delay_us;

static int install_filter(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 3, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwrite64, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) return -1;
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
}

static bool is_sync(const struct seccomp_notif *call) {
    if (call->data.nr != SYS_pwrite64) return true;
    char path[64];
    snprintf(path, sizeof path, "/proc/%u/fdinfo/%d", call->pid, (int)call->data.args[0]);
    FILE *info = fopen(path, "r");
    if (!info) return true;
    unsigned flags;
    bool is_known = fscanf(info, "pos: %*s flags: %o", &flags) == 1;
    fclose(info);
    return !is_known || (flags & O_DSYNC);
}

static void *delay_calls(void *unused) {
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            // A signal has interrupted the caller, which will repeat its call.
            if (errno == ENOENT || errno == EINTR) continue;
            err(1, "cannot receive a system call");
        }
        if (is_sync(&call)) usleep(delay_us);
        struct seccomp_notif_resp reply = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &reply);
    }
    return unused;
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "usage: slow_syncs MICROSECONDS PROGRAM [ARGUMENT...]");
    delay_us = atoi(arguments[1]);
    listener = install_filter();
    if (listener < 0) err(1, "cannot install a seccomp filter");
    pid_t parent = getpid();
    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (child > 0) {
        execvp(arguments[2], arguments + 2);
        err(1, "cannot run %s", arguments[2]);
    }
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != parent) return 0;
    prctl(PR_SET_TIMERSLACK, 1);
    // As root, a busy machine does not lengthen the delay.
    sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});
    for (int number = 1; number < THREADS; number++) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, delay_calls, NULL)) errx(1, "cannot start a thread");
    }
    delay_calls(NULL);
}

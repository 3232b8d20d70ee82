// A library for LD_PRELOAD. It takes each gap of over 900 ms out of the monotonic clock, as a suspended machine does.
#define _GNU_SOURCE
#include <pthread.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int64_t last_ns, skipped_ns;

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC) return syscall(SYS_clock_gettime, clock, time);
    pthread_mutex_lock(&lock);
    int result = syscall(SYS_clock_gettime, clock, time);
    int64_t now_ns = time->tv_sec * 1000000000LL + time->tv_nsec;
    if (last_ns && now_ns - last_ns > 900000000) skipped_ns += now_ns - last_ns;
    last_ns = now_ns;
    now_ns -= skipped_ns;
    pthread_mutex_unlock(&lock);
    time->tv_sec = now_ns / 1000000000;
    time->tv_nsec = now_ns % 1000000000;
    return result;
}

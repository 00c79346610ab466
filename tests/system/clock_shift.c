/* Preloaded into a process, this shifts its wall clock by SHIFT_DAYS. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    const char *days = clock == CLOCK_REALTIME ? getenv("SHIFT_DAYS") : NULL;
    if (result == 0 && days)
        time->tv_sec += atol(days) * 86400;
    return result;
}

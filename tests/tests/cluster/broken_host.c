// Preloaded into the daemons of one lab host, which shares its clock and disk with the others. Each fault is active
// while a file of its name exists in the directory SWITCHES.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#define IS_ACTIVE(fault) (access(SWITCHES "/" fault, F_OK) == 0)
#define ORIGINAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

int clock_gettime(clockid_t clock, struct timespec *time) {
    static __typeof__(&clock_gettime) original;
    if (!original) original = ORIGINAL(clock_gettime);
    int result = original(clock, time);
    if (clock == CLOCK_REALTIME && IS_ACTIVE("clock")) time->tv_sec += 20;
    return result;
}

int fdatasync(int file) {
    if (IS_ACTIVE("disk-sync")) usleep(150 * 1000);
    return ORIGINAL(fdatasync)(file);
}

int statvfs(const char *path, struct statvfs *disk) {
    int result = ORIGINAL(statvfs)(path, disk);
    if (IS_ACTIVE("disk-space")) disk->f_bavail = disk->f_bfree = 10000;
    return result;
}

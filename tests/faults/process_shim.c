/* Preloaded into the processes of a fault run, and into no others; see process_machine.py.
 *
 * It records what each fsync covers, and adds an offset to the wall clock. It is written in C because SQLite and OpenSSL
 * do not go through Python. It takes no locks: any process may be paused or killed at any instruction.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

/* A file that all processes map, and that the harness writes. */
static volatile struct {
    int64_t offset_s;
    int64_t detail; /* What a sync records of a file. */
    char ignored[64]; /* A planted fault: syncs of paths that contain this are not recorded. */
} *controls;
enum { NOTHING, LENGTH, CONTENT };

static char disk[PATH_MAX], ledger[PATH_MAX];

__attribute__((constructor)) static void begin(void) {
    const char *folder = getenv("FAULT_MACHINE");
    char path[PATH_MAX];
    if (!folder) return;
    snprintf(disk, sizeof disk, "%s/disk", folder);
    snprintf(ledger, sizeof ledger, "%s/ledger", folder);
    snprintf(path, sizeof path, "%s/controls", folder);
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *mapped = mmap(NULL, sizeof *controls, PROT_READ, MAP_SHARED, file, 0);
    if (mapped != MAP_FAILED) controls = mapped;
    close(file);
}

/* --- the wall clock --- */

#define NEXT(name) \
    static __typeof__(name) *next; \
    if (!next) next = dlsym(RTLD_NEXT, #name)

static int64_t offset_s(void) { return controls ? controls->offset_s : 0; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    NEXT(clock_gettime);
    int failed = next(clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += offset_s();
    return failed;
}

int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (now) *now = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return result ? *result = now.tv_sec : now.tv_sec;
}

/* Some builds of Python wait for locks until a time of the wall clock, which the kernel reads without the offset. */
int sem_timedwait(sem_t *semaphore, const struct timespec *until) {
    NEXT(sem_timedwait);
    return next(semaphore, &(struct timespec){until->tv_sec - offset_s(), until->tv_nsec});
}

/* --- syncs --- */

/* Copy a file's bytes, or a folder's entries as getdents64 gives them. Return whether all were written. */
static int copy(int file, const char *link, int is_folder, int target) {
    /* Closing a second descriptor would drop SQLite's locks on the file, so one is opened only where it must be. */
    int is_second = is_folder || (fcntl(file, F_GETFL) & O_ACCMODE) == O_WRONLY;
    int from = is_second ? open(link, O_RDONLY | O_CLOEXEC) : file;
    char buffer[1 << 15];
    ssize_t count;
    off_t at = 0;
    do at += count = is_folder ? getdents64(from, buffer, sizeof buffer) : pread(from, buffer, sizeof buffer, at);
    while (count > 0 && write(target, buffer, count) == count);
    if (is_second) close(from);
    return count == 0;
}

/* Write ledger/INODE.THREAD: when the sync began, the length, whether the content follows, and the content. */
static int record(int file) {
    char link[32], path[PATH_MAX] = "", name[PATH_MAX + 64], draft[PATH_MAX + 64];
    struct timespec now;
    struct stat status;
    if (!controls || controls->detail == NOTHING) return 1;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0 || strncmp(path, disk, strlen(disk))) return 1;
    if (controls->ignored[0] && strstr(path + strlen(disk), (const char *)controls->ignored)) return 1;
    clock_gettime(CLOCK_MONOTONIC, &now);
    if (fstat(file, &status)) return 0;
    int is_folder = S_ISDIR(status.st_mode);
    int64_t head[] = {now.tv_sec * 1000000000LL + now.tv_nsec, status.st_size, is_folder || controls->detail == CONTENT};
    if (!is_folder) {
        /* A second name keeps the file, should its first name be removed without a sync. */
        snprintf(name, sizeof name, "%s/%lu.pin", ledger, status.st_ino);
        linkat(AT_FDCWD, link, AT_FDCWD, name, AT_SYMLINK_FOLLOW);
    }
    snprintf(name, sizeof name, "%s/%lu.%d", ledger, status.st_ino, gettid());
    snprintf(draft, sizeof draft, "%s/%d.draft", ledger, gettid());
    int target = open(draft, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (target < 0) return 0;
    int is_whole = write(target, head, sizeof head) == sizeof head && (!head[2] || copy(file, link, is_folder, target));
    close(target);
    return is_whole && !rename(draft, name);
}

/* A sync that cannot be recorded fails, as it does when the process may not write (the fault of a full disk). */
static int synced(long call, int file) {
    if (record(file)) return syscall(call, file);
    errno = EIO;
    return -1;
}

int fsync(int file) { return synced(SYS_fsync, file); }

int fdatasync(int file) { return synced(SYS_fdatasync, file); }

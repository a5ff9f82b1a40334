/*
 * faults.c: a library that is preloaded into the real daemon and makes system calls fail, so that
 * histories can be recorded while a disk misbehaves.
 *
 * It maps the file that FAULTS_FILE names. The file contains one struct fault_switch for each kind
 * of fault, in the order of enum kind. The test (nemesis.py) sets and clears the switches while the
 * daemon runs, and reads how many calls failed. Without FAULTS_FILE nothing changes.
 *
 * Read faults apply only to tables. Other disk faults apply to every file that is synced or written
 * with pwrite, that is, to the files of the store.
 */
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/sysinfo.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum kind {
    READ_FAILS,   /* fails with EIO */
    READ_DAMAGED, /* flips one bit of the data */
    READ_SLOW,    /* takes 20 ms longer */
    READ_HANGS,   /* blocks until the switch is cleared */
    WRITE_FAILS,  /* fails with EIO, before anything is written */
    SYNC_FAILS,   /* syncs, then fails with EIO */
    SYNC_SLOW,    /* takes 100 ms longer */
    SYNC_HANGS,   /* blocks until the switch is cleared */
    DISK_FULL,    /* every pwrite fails with ENOSPC; statvfs shows no free blocks */
    SPACE_HANGS,  /* statvfs blocks until the switch is cleared */
    OPEN_FAILS,   /* opening any file fails with EMFILE */
    CLOCK_JUMPS,  /* the wall clock jumps ahead by a minute whenever it is read */
    CLOCK_SET,    /* the wall clock is off by `per_million` seconds, as a signed number */
    DATE_SET,     /* the same for time(), which Date headers and certificate checks use */
    UPTIME_LOST,  /* the uptime is behind by `per_million` milliseconds, likewise */
    NAME_FAILS,   /* getaddrinfo fails with EAI_AGAIN */
    FREE_MIB,     /* statvfs shows `per_million` MiB as free */
    EXEC_HANGS,   /* execve blocks until the switch is cleared */
    CORES,        /* sched_getaffinity shows `per_million` cores */
    MEMORY_MIB,   /* sysinfo shows `per_million` MiB of memory */
    LIST_HANGS,   /* fdopendir blocks until the switch is cleared */

    NO_TCP_COUNTERS, /* TCP_INFO shows only the state of a connection */
    FILE_SYNC_FAILS, /* like SYNC_FAILS, but syncs of directories succeed */
    NO_LOCKS,        /* flock and F_OFD_SETLK succeed without locking anything */
    MANDATORY_LOCKS, /* pread fails with EACCES if another descriptor has locked the bytes */
    SLEEP_SKIPPED,   /* clock_nanosleep returns immediately from a sleep of a second or more */
    KINDS,
};

#define READ_SLOW_NS 20000000L
#define SYNC_SLOW_NS 100000000L
#define HANG_POLL_NS 20000000L /* how often a blocked call looks at its switch */
#define MILLION 1000000u
#define NO_FD (-1) /* for a call that concerns no open file */

struct fault_switch {
    _Atomic uint32_t per_million; /* probability per call; 0: off */
    _Atomic uint32_t count;       /* number of injected faults */
};

static struct fault_switch off[KINDS];
static struct fault_switch *switches = off;

__attribute__((constructor)) static void map_switches(void)
{
    const char *path = getenv("FAULTS_FILE");
    int fd = path != NULL ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (fd < 0)
        return;
    void *memory = mmap(NULL, sizeof off, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (memory != MAP_FAILED)
        switches = memory;
    close(fd);
}

/* Sets `next` to the original function, from libc or a sanitizer. */
#define NEXT(name)                                                                                 \
    static typeof(name) *next;                                                                     \
    if (next == NULL)                                                                              \
    next = (typeof(name) *)dlsym(RTLD_NEXT, #name)

/* Uses the generator xorshift64, with a seed of its own for each thread. */
static uint32_t random_below_million(void)
{
    static thread_local uint64_t state;
    if (state == 0)
        state = (uint64_t)(uintptr_t)&state ^ (uint64_t)time(NULL) << 32;
    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return (uint32_t)(state >> 20) % MILLION;
}

static bool is_table(int fd)
{
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t size = readlink(link, path, sizeof path);
    const ssize_t ending = sizeof ".sst" - 1;
    return size > ending && memcmp(path + size - ending, ".sst", (size_t)ending) == 0;
}

/* Whether to inject a fault into this call; counts it if so. */
static bool injects(enum kind kind, int fd)
{
    uint32_t rate = atomic_load_explicit(&switches[kind].per_million, memory_order_relaxed);
    if (rate == 0 || random_below_million() >= rate)
        return false;
    if (kind <= READ_HANGS && !is_table(fd)) /* the kinds up to that one are read faults */
        return false;
    atomic_fetch_add(&switches[kind].count, 1);
    return true;
}

static int fail(int number)
{
    errno = number;
    return -1;
}

static void delay(enum kind kind, int fd, long nanoseconds)
{
    if (injects(kind, fd))
        nanosleep(&(struct timespec){.tv_nsec = nanoseconds}, NULL);
}

static void damage(int fd, void *data, ssize_t size)
{
    if (size > 0 && injects(READ_DAMAGED, fd))
        ((uint8_t *)data)[random_below_million() % (size_t)size] ^=
            (uint8_t)(1u << random_below_million() % 8);
}

int openat64(int dir, const char *path, int flags, ...)
{
    NEXT(openat64);
    va_list args;
    va_start(args, flags);
    bool creates = (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE;
    mode_t mode = creates ? va_arg(args, mode_t) : 0;
    va_end(args);
    return injects(OPEN_FAILS, NO_FD) ? fail(EMFILE) : next(dir, path, flags, mode);
}

int flock(int fd, int operation)
{
    NEXT(flock);
    return injects(NO_LOCKS, fd) ? 0 : next(fd, operation);
}

int fcntl64(int fd, int command, ...)
{
    NEXT(fcntl64);
    va_list args;
    va_start(args, command);
    void *argument = va_arg(args, void *);
    va_end(args);
    return command == F_OFD_SETLK && injects(NO_LOCKS, fd) ? 0 : next(fd, command, argument);
}

DIR *fdopendir(int fd)
{
    NEXT(fdopendir);
    while (injects(LIST_HANGS, fd))
        nanosleep(&(struct timespec){.tv_nsec = HANG_POLL_NS}, NULL);
    return next(fd);
}

/* True for the threads of compactions and samples, which have a lower priority. They read tables at
 * any time, and a test that waits for the read of a request to hang must not mistake them for it.
 */
static bool is_background_thread(void)
{
    return getpriority(PRIO_PROCESS, 0) > getpriority(PRIO_PROCESS, (id_t)getpid());
}

static bool is_locked_by_another(int fd, size_t size, off64_t offset)
{
    struct flock range = {
        .l_type = F_RDLCK, .l_whence = SEEK_SET, .l_start = offset, .l_len = (off64_t)size};
    return size > 0 && fcntl(fd, F_OFD_GETLK, &range) == 0 && range.l_type != F_UNLCK;
}

ssize_t pread64(int fd, void *data, size_t size, off64_t offset)
{
    NEXT(pread64);
    if (injects(MANDATORY_LOCKS, fd) && is_locked_by_another(fd, size, offset))
        return fail(EACCES);
    delay(READ_SLOW, fd, READ_SLOW_NS);
    while (!is_background_thread() && injects(READ_HANGS, fd))
        nanosleep(&(struct timespec){.tv_nsec = HANG_POLL_NS}, NULL);
    if (injects(READ_FAILS, fd))
        return fail(EIO);
    ssize_t got = next(fd, data, size, offset);
    damage(fd, data, got);
    return got;
}

ssize_t preadv64v2(int fd, const struct iovec *pieces, int count, off64_t offset, int flags)
{
    NEXT(preadv64v2);
    if ((flags & RWF_NOWAIT) != 0 && (injects(READ_SLOW, fd) || injects(READ_HANGS, fd)))
        return fail(EAGAIN);
    if (injects(READ_FAILS, fd))
        return fail(EIO);
    ssize_t got = next(fd, pieces, count, offset, flags);
    if (got > 0)
        damage(fd, pieces[0].iov_base,
               (size_t)got < pieces[0].iov_len ? got : (ssize_t)pieces[0].iov_len);
    return got;
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset)
{
    NEXT(pwrite64);
    if (injects(DISK_FULL, fd))
        return fail(ENOSPC);
    if (injects(WRITE_FAILS, fd))
        return fail(EIO);
    return next(fd, data, size, offset);
}

static int after_sync(int fd, int result)
{
    delay(SYNC_SLOW, fd, SYNC_SLOW_NS);
    while (injects(SYNC_HANGS, fd))
        nanosleep(&(struct timespec){.tv_nsec = HANG_POLL_NS}, NULL);
    return result == 0 && injects(SYNC_FAILS, fd) ? fail(EIO) : result;
}

int fdatasync(int fd)
{
    NEXT(fdatasync);
    const int result = after_sync(fd, next(fd));
    return result == 0 && injects(FILE_SYNC_FAILS, fd) ? fail(EIO) : result;
}

int fsync(int fd)
{
    NEXT(fsync);
    return after_sync(fd, next(fd));
}

static int adjust_free_blocks(int result, struct statvfs64 *fs)
{
    if (result == 0 && injects(DISK_FULL, NO_FD))
        fs->f_bfree = fs->f_bavail = 0;
    const uint64_t free_mib = atomic_load(&switches[FREE_MIB].per_million);
    if (result == 0 && free_mib != 0)
        fs->f_bfree = fs->f_bavail = (free_mib << 20) / fs->f_frsize;
    return result;
}

int statvfs64(const char *path, struct statvfs64 *fs)
{
    NEXT(statvfs64);
    while (injects(SPACE_HANGS, NO_FD))
        nanosleep(&(struct timespec){.tv_nsec = HANG_POLL_NS}, NULL);
    return adjust_free_blocks(next(path, fs), fs);
}

int fstatvfs64(int fd, struct statvfs64 *fs)
{
    NEXT(fstatvfs64);
    return adjust_free_blocks(next(fd, fs), fs);
}

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints,
                struct addrinfo **ret_found)
{
    NEXT(getaddrinfo);
    return injects(NAME_FAILS, NO_FD) ? EAI_AGAIN : next(name, port, hints, ret_found);
}

/* Runs after a fork, where dlsym is not safe. */
int execve(const char *path, char *const arguments[], char *const variables[])
{
    while (injects(EXEC_HANGS, NO_FD))
        nanosleep(&(struct timespec){.tv_nsec = HANG_POLL_NS}, NULL);
    return (int)syscall(SYS_execve, path, arguments, variables);
}

/* A sanitizer's allocator reads the clock, and dlsym may call that allocator. So clock_gettime must
 * not call dlsym. Until this constructor has run, it makes the system call itself. */
static typeof(clock_gettime) *next_clock_gettime;

__attribute__((constructor)) static void find_clock_gettime(void)
{
    next_clock_gettime = (typeof(clock_gettime) *)dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t id, struct timespec *now)
{
    const int result = next_clock_gettime != NULL ? next_clock_gettime(id, now)
                                                  : (int)syscall(SYS_clock_gettime, id, now);
    if (result == 0 && id == CLOCK_REALTIME && injects(CLOCK_JUMPS, NO_FD))
        now->tv_sec += 60 * (time_t)atomic_load(&switches[CLOCK_JUMPS].count);
    if (result == 0 && id == CLOCK_REALTIME)
        now->tv_sec += (int32_t)atomic_load(&switches[CLOCK_SET].per_million);

    if (result == 0 && id == CLOCK_BOOTTIME) {
        const int64_t ns =
            (int64_t)now->tv_sec * 1000000000 + now->tv_nsec -
            (int64_t)(int32_t)atomic_load(&switches[UPTIME_LOST].per_million) * 1000000;
        *now = (struct timespec){.tv_sec = ns / 1000000000, .tv_nsec = ns % 1000000000};
    }
    return result;
}

time_t time(time_t *ret_now)
{
    struct timespec now = {0};
    (void)clock_gettime(CLOCK_REALTIME_COARSE, &now); /* cannot fail */
    now.tv_sec += (int32_t)atomic_load(&switches[DATE_SET].per_million);
    if (ret_now != NULL)
        *ret_now = now.tv_sec;
    return now.tv_sec;
}

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set)
{
    NEXT(sched_getaffinity);
    const uint32_t cores = atomic_load(&switches[CORES].per_million);
    if (cores == 0)
        return next(pid, size, set);

    CPU_ZERO_S(size, set);
    for (uint32_t i = 0; i < cores; i++)
        CPU_SET_S(i, size, set);
    return 0;
}

int getsockopt(int fd, int level, int name, void *value, socklen_t *size)
{
    NEXT(getsockopt);
    const int result = next(fd, level, name, value, size);
    if (result == 0 && level == IPPROTO_TCP && name == TCP_INFO && injects(NO_TCP_COUNTERS, fd))
        memset((char *)value + 1, 0, *size - 1); /* the state is the first byte */
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *rest)
{
    NEXT(clock_nanosleep);
    if (flags == 0 && time->tv_sec >= 1 && injects(SLEEP_SKIPPED, NO_FD))
        return 0;
    return next(clock, flags, time, rest);
}

int sysinfo(struct sysinfo *info)
{
    NEXT(sysinfo);
    const int result = next(info);
    const uint64_t mib = atomic_load(&switches[MEMORY_MIB].per_million);
    if (result == 0 && mib != 0)
        info->totalram = (mib << 20) / info->mem_unit;
    return result;
}

/* On a machine of pretended size, the limits of the test's own container must not count. */
FILE *fopen64(const char *path, const char *mode)
{
    NEXT(fopen64);
    const bool pretends = atomic_load(&switches[MEMORY_MIB].per_million) != 0;
    return next(pretends && strcmp(path, "/proc/self/cgroup") == 0 ? "/dev/null" : path, mode);
}

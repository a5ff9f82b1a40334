/*
 * gauges.c: a library that is preloaded into varve's programs, and measures work that would stall
 * requests. It counts bytes and calls instead of time, so a busy machine gives the same figures.
 *
 * It maps the file that GAUGES_FILE names, which has 8 bytes for each member of enum gauge. The
 * test reads and resets them through gauges.py.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

enum gauge {
    WRITTEN_BYTES,   /* by all calls of pwrite */
    UNAWAITED_BYTES, /* the most that was written to one file without a wait for the disk */
    LOOP_COPY_BYTES, /* the largest memcpy or memmove of an event loop */
    ANY_COPY_BYTES,  /* the same for all threads */
    HEAP_TRIMS,      /* calls of malloc_trim */
    GAUGES,
};

#define COPY_BYTES_MIN 65536u /* smaller copies are too frequent to look at */
#define FDS_MAX 16384

static _Atomic uint64_t unmapped[GAUGES];
static _Atomic uint64_t *gauges = unmapped;

/* By descriptor. The inode shows when a descriptor has been reused for another file. */
static struct {
    _Atomic uint64_t inode, unawaited_bytes;
} files[FDS_MAX];

__attribute__((constructor)) static void map_gauges(void)
{
    const char *path = getenv("GAUGES_FILE");
    const int fd = path != NULL ? open(path, O_RDWR | O_CLOEXEC) : -1;
    gauges = mmap(NULL, sizeof unmapped, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (gauges == MAP_FAILED)
        abort();
    close(fd);
}

/* Sets `next` to the original function, from libc or a sanitizer. */
#define NEXT(name)                                                                                 \
    static typeof(name) *next;                                                                     \
    if (next == NULL)                                                                              \
    next = (typeof(name) *)dlsym(RTLD_NEXT, #name)

static void raise_to(enum gauge gauge, uint64_t value)
{
    uint64_t old = gauges[gauge];
    while (old < value && !atomic_compare_exchange_weak(&gauges[gauge], &old, value))
        continue;
}

/* Writes to the disk */

static struct stat stat_of(int fd)
{
    struct stat file;
    if (fd >= FDS_MAX || fstat(fd, &file) != 0)
        abort();
    return file;
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset)
{
    NEXT(pwrite64);
    const uint64_t inode = stat_of(fd).st_ino;
    if (atomic_exchange(&files[fd].inode, inode) != inode)
        files[fd].unawaited_bytes = 0;
    raise_to(UNAWAITED_BYTES, files[fd].unawaited_bytes += size);
    gauges[WRITTEN_BYTES] += size;
    return next(fd, data, size, offset);
}

/* A wait for the beginning of a file leaves only the bytes after that. gVisor lacks such waits, and
 * a program that finds that out asks for no more of them. So there they pretend to succeed. */
int sync_file_range(int fd, off64_t offset, off64_t size, unsigned flags)
{
    NEXT(sync_file_range);
    if (offset == 0 && (flags & SYNC_FILE_RANGE_WAIT_BEFORE) != 0)
        files[fd].unawaited_bytes = (uint64_t)(stat_of(fd).st_size - size);
    return next(fd, offset, size, flags) == 0 || errno == ENOSYS ? 0 : -1;
}

int fdatasync(int fd)
{
    NEXT(fdatasync);
    if (fd < FDS_MAX)
        files[fd].unawaited_bytes = 0;
    return next(fd);
}

/* Memory */

static void note_copy(size_t size)
{
    char thread[16] = "";
    if (size < COPY_BYTES_MIN)
        return;
    raise_to(ANY_COPY_BYTES, size);
    prctl(PR_GET_NAME, thread);
    if (strncmp(thread, "http-", 5) == 0 || strncmp(thread, "resp-", 5) == 0)
        raise_to(LOOP_COPY_BYTES, size);
}

void *memcpy(void *to, const void *from, size_t size)
{
    NEXT(memcpy);
    note_copy(size);
    return next(to, from, size);
}

void *memmove(void *to, const void *from, size_t size)
{
    NEXT(memmove);
    note_copy(size);
    return next(to, from, size);
}

int malloc_trim(size_t pad); /* only glibc has it */
int malloc_trim(size_t pad)
{
    NEXT(malloc_trim);
    gauges[HEAP_TRIMS]++;
    return next(pad);
}

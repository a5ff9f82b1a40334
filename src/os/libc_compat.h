/*
 * os/libc_compat.h: features of Linux that older C libraries, such as musl 1.2.3, do not declare.
 * The numbers and layouts are the kernel's, and the same on all 64-bit machines.
 */
#ifndef OS_LIBC_COMPAT_H
#define OS_LIBC_COMPAT_H

#include <stdint.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23
#endif

#ifndef RWF_NOWAIT
#define RWF_NOWAIT 8

static inline ssize_t preadv2(int fd, const struct iovec *parts, int count, off_t offset, int flags)
{
    /* The 0 is the offset's upper half, which only 32-bit machines use. */
    return syscall(SYS_preadv2, (long)fd, parts, (long)count, offset, 0L, (long)flags);
}
#endif

/* These two are macros, because a C library may declare the function without the flag. */
#ifndef CLOSE_RANGE_CLOEXEC
#define CLOSE_RANGE_CLOEXEC 4u
#define close_range(first, last, flags) syscall(SYS_close_range, first, last, flags)
#endif

#ifndef RENAME_EXCHANGE
#define RENAME_EXCHANGE 2u
#define renameat2(...) syscall(SYS_renameat2, __VA_ARGS__)
#endif

#ifndef STATX_ATTR_MOUNT_ROOT
#define STATX_ATTR_MOUNT_ROOT 0x2000u
#endif

#ifndef STATX_BTIME
#define STATX_BTIME 0x800u

/* Only the members that varve reads have their names. */
struct statx {
    uint32_t stx_mask;
    uint64_t stx_attributes;
    uint8_t before_attributes_mask[40];
    uint64_t stx_attributes_mask;
    uint8_t before_btime[16];
    struct {
        int64_t tv_sec;
        uint32_t tv_nsec;
    } stx_btime;
    uint8_t after_btime[160];
};
static_assert(sizeof(struct statx) == 256, "the kernel fills 256 bytes");

static inline int statx(int dir_fd, const char *path, int flags, unsigned mask,
                        struct statx *ret_info)
{
    return (int)syscall(SYS_statx, (long)dir_fd, path, (long)flags, (long)mask, ret_info);
}
#endif

#endif

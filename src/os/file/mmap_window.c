/*
 * The window moves forward through the file in steps. Written parts are not needed again, and the
 * fewer pages are mapped, the less a sync has to write-protect.
 */
#include "os/file/mmap_window.h"

#include <assert.h>
#include <fcntl.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/libc_compat.h"

#define WINDOW_BYTES ((size_t)1 << 20)
#define PAGE_BYTES_MAX ((uint64_t)65536) /* a multiple of all page sizes */

/* Tells the SIGBUS handler which part of a window this thread is copying into. */
struct guarded_copy {
    sigjmp_buf failed;
    const uint8_t *to;
    size_t size;
};
static thread_local struct guarded_copy *volatile current_copy;
static struct sigaction previous_action;
static bool is_handler_installed;

/* Passes a SIGBUS that is not ours to the action that the program had set before. */
static void call_previous_handler(int number, siginfo_t *info, void *context)
{
    if ((previous_action.sa_flags & SA_SIGINFO) != 0) {
        previous_action.sa_sigaction(number, info, context);
    } else if (previous_action.sa_handler != SIG_DFL && previous_action.sa_handler != SIG_IGN) {
        previous_action.sa_handler(number);
    } else {
        /* Restores the previous action (SIG_DFL or SIG_IGN) and raises the signal again. It is
         * delivered when this handler returns. */
        sigaction(SIGBUS, &previous_action, NULL);
        raise(number);
    }
}

/* Jumps out of the signal handler. SIGBUS is blocked during the handler, so it must be unblocked
 * here; saving the mask with each copy would cost a system call. */
[[noreturn]] static void abort_copy(struct guarded_copy *copy)
{
    sigset_t blocked;
    sigemptyset(&blocked);
    sigaddset(&blocked, SIGBUS);
    pthread_sigmask(SIG_UNBLOCK, &blocked, NULL);
    siglongjmp(copy->failed, 1);
}

static void on_bus_error(int number, siginfo_t *info, void *context)
{
    struct guarded_copy *copy = current_copy;
    uintptr_t at = (uintptr_t)info->si_addr;
    if (copy != NULL && at >= (uintptr_t)copy->to && at - (uintptr_t)copy->to < copy->size)
        abort_copy(copy);
    call_previous_handler(number, info, context);
}

/* Installs the SIGBUS handler. The handler runs on the thread's alternate signal stack if there is
 * one, because the normal stack may be too small. */
static void install_handler(void)
{
    struct sigaction action = {.sa_sigaction = on_bus_error, .sa_flags = SA_SIGINFO | SA_ONSTACK};
    sigemptyset(&action.sa_mask);
    is_handler_installed = sigaction(SIGBUS, &action, &previous_action) == 0;
}

/* Copies `data` into mapped memory. Returns VARVE_IO if that raises SIGBUS, whose handler jumps
 * back here. The fences keep the compiler from moving code across memcpy, so a signal during the
 * copy finds `current_copy` set. */
static enum varve_status copy_guarded(uint8_t *to, struct varve_slice data)
{
    struct guarded_copy copy = {.to = to, .size = data.size};
    if (sigsetjmp(copy.failed, 0) != 0) {
        current_copy = NULL;
        return status_raise(VARVE_IO);
    }
    current_copy = &copy;
    atomic_signal_fence(memory_order_seq_cst);
    memcpy(to, data.data, data.size);
    atomic_signal_fence(memory_order_seq_cst);
    current_copy = NULL;
    return VARVE_OK;
}

static bool window_holds(const struct mmap_window *window, uint64_t offset, size_t size)
{
    return window->memory != NULL && offset >= window->offset &&
           offset - window->offset <= window->size &&
           size <= window->size - (size_t)(offset - window->offset);
}

/* Unmaps the window, and starts writeback up to `end`, so that the next sync is short. Unmapping
 * comes first, because mapped pages would have to be write-protected one by one. */
static void window_retire(struct mmap_window *window, int fd, uint64_t end)
{
    const bool has_written = window->memory != NULL && end > window->offset;
    mmap_window_close(window);
    if (has_written)
        sync_file_range(fd, (off_t)window->offset, (off_t)(end - window->offset),
                        SYNC_FILE_RANGE_WRITE);
}

/* Maps a part of the file, and faults its pages in for writing. NULL if either step fails. */
static void *map_writable(int fd, uint64_t offset, size_t size)
{
    void *memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, (off_t)offset);
    if (memory == MAP_FAILED)
        return NULL;
    if (madvise(memory, size, MADV_POPULATE_WRITE) == 0)
        return memory;
    munmap(memory, size);
    return NULL;
}

/* Returns the size of the file, or 0 if that cannot be read. */
static uint64_t file_bytes(int fd)
{
    struct stat file;
    return fstat(fd, &file) == 0 ? (uint64_t)file.st_size : 0;
}

/* Maps a new part of the file that covers `size` bytes at `offset`, in place of the old one. It
 * begins at a multiple of PAGE_BYTES_MAX, and has WINDOW_BYTES or as many as needed, but never
 * reaches past the end of the file. VARVE_UNSUPPORTED: the caller has to use a normal write. */
static enum varve_status window_move(struct mmap_window *window, int fd, uint64_t offset,
                                     size_t size)
{
    const uint64_t begin = offset & ~(PAGE_BYTES_MAX - 1);
    window_retire(window, fd, begin);

    /* A mapping needs the handler for SIGBUS, and cannot extend the file. */
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, install_handler);
    const uint64_t end = file_bytes(fd);
    if (!is_handler_installed || size > WINDOW_BYTES || offset + size > end)
        return VARVE_UNSUPPORTED;

    const uint64_t wanted_end = max_u64(begin + WINDOW_BYTES, offset + size);
    const size_t bytes = min_u64(wanted_end, end) - begin;
    window->memory = map_writable(fd, begin, bytes);
    if (window->memory == NULL) {
        window->unsupported = true; /* do not try again for this file */
        return VARVE_UNSUPPORTED;
    }

    window->offset = begin;
    window->size = bytes;
    return VARVE_OK;
}

enum varve_status mmap_window_write(struct mmap_window *window, int fd, uint64_t offset,
                                    struct varve_slice data)
{
    if (!window_holds(window, offset, data.size)) {
        if (window->unsupported)
            return VARVE_UNSUPPORTED;
        RETURN_UNLESS_OK(window_move(window, fd, offset, data.size));
        assert(window_holds(window, offset, data.size));
    }
    if (copy_guarded(window->memory + (offset - window->offset), data) == VARVE_OK)
        return VARVE_OK;
    if (offset + data.size > file_bytes(fd)) /* a normal write would hide the truncation */
        return VARVE_IO;

    /* SIGBUS gives no reason. The disk may have failed, or a copy-on-write file system may be full.
     * A normal write tells which. */
    mmap_window_close(window);
    window->unsupported = true;
    return VARVE_UNSUPPORTED;
}

void mmap_window_close(struct mmap_window *window)
{
    if (window->memory != NULL)
        munmap(window->memory, window->size);
    window->memory = NULL;
}

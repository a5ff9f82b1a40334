/*
 * scarce_memory.c: a library that is preloaded into a program, and makes one call of malloc fail.
 *
 * It maps the file that COUNTDOWN_FILE names, which holds a signed 64-bit number. Each call
 * decrements a positive number, and the call that reaches 0 fails.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

static _Atomic int64_t *countdown;

__attribute__((constructor)) static void map_countdown(void)
{
    const char *path = getenv("COUNTDOWN_FILE");
    const int fd = path != NULL ? open(path, O_RDWR | O_CLOEXEC) : -1;
    void *memory = mmap(NULL, sizeof *countdown, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (memory == MAP_FAILED)
        abort();
    close(fd);
    countdown = memory;
}

void *malloc(size_t size)
{
    static typeof(malloc) *next;
    if (next == NULL)
        next = (typeof(malloc) *)dlsym(RTLD_NEXT, "malloc");
    if (countdown == NULL || *countdown <= 0)
        return next(size);
    if (--*countdown != 0)
        return next(size);
    errno = ENOMEM;
    return NULL;
}

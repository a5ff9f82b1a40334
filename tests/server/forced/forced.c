/*
 * The environment has the settings: FORCED_SEED, and in FORCED_TRACE the file to which the trace is
 * appended. Each path counts its own chances, so the others do not shift its sequence.
 */
#include "forced.h"

#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/hash.h"
#include "os/clock.h"

#define THREAD_NAME_BYTES 16

static struct path {
    unsigned one_in;
    const char *event;
    _Atomic uint64_t sequence; /* each chance takes the next number */
} paths[] = {
#define PATH_ROW(name, one_in, event) [name] = {one_in, event},
    FORCED_PATHS(PATH_ROW)
#undef PATH_ROW
};

static int trace_fd = -1;

__attribute__((constructor)) static void read_environment(void)
{
    const char *seed = getenv("FORCED_SEED"), *trace = getenv("FORCED_TRACE");
    const uint64_t mixed_seed = hash_mix(seed != NULL ? strtoull(seed, NULL, 10) : 0);
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++)
        paths[i].sequence = hash_mix(mixed_seed + i);

    /* A test may run the server as a user who cannot write the file. It has no trace then. */
    if (trace != NULL)
        trace_fd = open(trace, O_WRONLY | O_APPEND | O_CLOEXEC);
}

void forced_trace(const char *format, ...)
{
    char thread[THREAD_NAME_BYTES] = "", event[128];
    if (trace_fd < 0)
        return;
    (void)prctl(PR_GET_NAME, thread);

    va_list arguments;
    va_start(arguments, format);
    vsnprintf(event, sizeof event, format, arguments);
    va_end(arguments);
    dprintf(trace_fd, "%.6f  %d/%-15s %s\n", (double)monotonic_us() / 1e6, getpid(), thread, event);
}

bool is_forced(enum forced_path path)
{
    if (hash_mix(paths[path].sequence++) % paths[path].one_in != 0)
        return false;
    forced_trace("FORCED: %s", paths[path].event);
    return true;
}

/*
 * The handler writes nothing itself; it gives the log's writer thread time to write the queued
 * lines. If the writer thread itself crashed, or a crashed thread holds the writer's lock, the wait
 * times out. The signal's default action is restored on entry to the handler, so a second signal
 * ends the process.
 */
#include "service/log/crash.h"

#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>

#include "service/log/writer.h"

#define LOG_TIMEOUT_MS 1000

static _Atomic(const struct log_writer *) writer_to_settle;

static void on_fatal(int number)
{
    const struct log_writer *writer = atomic_load(&writer_to_settle);
    if (writer != NULL)
        (void)log_writer_flush(writer, LOG_TIMEOUT_MS);
    (void)raise(number); /* takes effect when the handler returns */
}

void crash_save_log(const struct logger *logger)
{
    static const int fatal[] = {SIGSEGV, SIGABRT, SIGBUS, SIGFPE, SIGILL};
    atomic_store(&writer_to_settle, logger->writer);
    for (size_t i = 0; i < ARRAY_COUNT(fatal); i++) {
        struct sigaction before = {0};
        struct sigaction action = {.sa_handler = on_fatal, .sa_flags = (int)SA_RESETHAND};
        if (sigaction(fatal[i], NULL, &before) == 0 && before.sa_handler == SIG_DFL)
            (void)sigaction(fatal[i], &action, NULL);
    }
}

void crash_forget_log(void)
{
    atomic_store(&writer_to_settle, NULL);
}

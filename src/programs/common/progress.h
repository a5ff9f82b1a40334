/*
 * programs/common/progress.h: shows how far long work has come. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_PROGRESS_H
#define PROGRAMS_COMMON_PROGRESS_H

#include <stdbool.h>
#include <stdint.h>

/* A progress line on stderr. It is shown only if stderr is a terminal, and not if the command also
 * prints its output (`has_output`) to a terminal. */
struct progress {
    const char *what;     /* such as "keys" */
    uint64_t done, total; /* total 0: unknown */
    uint64_t begun_ms, drawn_ms;
    bool is_shown;
};
bool progress_is_wanted(bool has_output);
void progress_begin(struct progress *progress, const char *what, bool has_output, uint64_t total);
void progress_set(struct progress *progress, uint64_t done);
/* Erases the line, so that other text can take its place. The next progress_set draws it again. */
void progress_erase(struct progress *progress);
void progress_end(struct progress *progress);

#endif

/*
 * programs/common/progress.h: shows how far long work has come. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_PROGRESS_H
#define PROGRAMS_COMMON_PROGRESS_H

#include <stdint.h>

/* A progress line on stderr. It is shown only if stderr is a terminal, and not if the command also
 * prints its output (`has_output`) to a terminal. */
struct progress {
    const char *what;     /* such as "keys"; with `is_bytes` the phase, such as "downloading" */
    uint64_t done, total; /* total 0: unknown */
    uint64_t begun_ms, drawn_ms;
    bool is_shown, is_bytes;
};
bool progress_is_wanted(bool has_output);
void progress_begin(struct progress *progress, const char *what, bool has_output, uint64_t total);
/* Like progress_begin, for a command without output that counts bytes. The line begins with
 * `phase`, and shows the bytes in MiB. */
void progress_begin_bytes(struct progress *progress, const char *phase, uint64_t total);
void progress_set(struct progress *progress, uint64_t done);
/* Erases the line, so that other text can take its place. The next progress_set draws it again. */
void progress_erase(struct progress *progress);
/* Erases any progress line, for a caller that does not own it. Any thread may call this. */
void progress_clear_line(void);
void progress_end(struct progress *progress);

#endif

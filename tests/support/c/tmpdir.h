/*
 * tests/support/c/tmpdir.h: a temporary directory for a test, under $TMPDIR or /tmp. Failures abort
 * the program.
 */
#ifndef TESTS_SUPPORT_C_TMPDIR_H
#define TESTS_SUPPORT_C_TMPDIR_H

#define TMPDIR_PATH_BYTES 256

struct tmpdir {
    char path[TMPDIR_PATH_BYTES];
};

/* Creates a new, empty directory. */
void tmpdir_make(struct tmpdir *dir);

/* Removes the directory and its content. Accepts a zeroed struct. */
void tmpdir_remove(struct tmpdir *dir);

/* Returns the path of `name` inside `dir`. Each thread uses four buffers in rotation, so the fourth
 * call after this one overwrites the result. */
const char *tmpdir_path(const struct tmpdir *dir, const char *name);

#endif

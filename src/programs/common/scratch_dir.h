/*
 * programs/common/scratch_dir.h: a private directory for a temporary store, and temporary files.
 * Such a store has the data of an encrypted backup in the clear, so it must not outlive its
 * command, which therefore also handles the signals that ask it to stop. Not thread safe.
 */
#ifndef PROGRAMS_COMMON_SCRATCH_DIR_H
#define PROGRAMS_COMMON_SCRATCH_DIR_H

#include <stdio.h>

#include "client/server_clock.h"
#include "engine/backup/staged_dir.h"

/* The real environment, but it hides a part of a disk's free space. A temporary store often shares
 * its disk with the server, whose puts must not fail. A restore and the store's compactions go by
 * the free space that they see, and so leave that part alone. It must not be moved in memory. */
struct scratch_env {
    struct env env; /* first, so that its operations find the rest */
    struct env_ops ops;
    uint64_t hidden_bytes;
    struct server_clock clock; /* the wall clock; the caller may set it */
};
/* Hides a tenth of the disk of `dir`, or half of its free space if that is less. */
void scratch_env_init(struct scratch_env *scratch, const char *dir);

struct scratch {
    struct staged_dir dir;
    char path[FILENAME_BYTES_MAX]; /* an empty directory, for the store */
    struct scratch_env disk;       /* for restoring and opening it */
};

/* Creates the directory in TMPDIR or /var/tmp, with `purpose` in its name. First removes those that
 * killed commands have left there. Fails like staged_dir_begin. Call scratch_remove only after a
 * success. */
MUST_CHECK enum varve_status scratch_create(struct scratch *scratch, const char *purpose,
                                            struct varve_error *ret_error);

/* Removes the directory and its store, which must be closed. VARVE_IO: something is left. */
MUST_CHECK enum varve_status scratch_remove(struct scratch *scratch, struct varve_error *ret_error);

/* Returns the folder for temporary data: TMPDIR, or else /var/tmp. */
const char *scratch_folder(void);

/* Returns VARVE_INVALID if scratch_folder() is inside `backup`, the address of a backup or bucket,
 * where a temporary store would expose decrypted data and could make listings fail. */
MUST_CHECK enum varve_status scratch_check_outside(const char *backup,
                                                   struct varve_error *ret_error);

/* Opens a new, private file in that folder, for writing and reading. It has no name, so it goes
 * away when it is closed or the process dies. Returns NULL and sets errno after a failure. */
FILE *scratch_file_open(void);

/* Sets the handler of the signals that ask a command to stop, so that it can remove its files
 * first. SIG_DFL undoes that. A signal that is ignored, as under nohup, stays ignored. The handler
 * also interrupts a system call that waits. */
void stop_signals_handle(void (*handler)(int number));

#endif

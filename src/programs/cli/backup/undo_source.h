/*
 * programs/cli/backup/undo_source.h: the first step of `varve backup undo`. It puts the old state
 * into a temporary store, and makes sure that it is this server's state at the moment that the user
 * has named. Not thread safe.
 */
#ifndef PROGRAMS_CLI_BACKUP_UNDO_SOURCE_H
#define PROGRAMS_CLI_BACKUP_UNDO_SOURCE_H

#include <stdatomic.h>

#include "client/server_clock.h"
#include "offsite/base_backup.h"
#include "os/utc.h"
#include "programs/cli/command.h"

struct undo_source {
    struct cli *cli;
    const char *address;        /* a bucket, the directory of a backup, or its name on the server */
    struct varve_slice prefix;  /* empty: all keys */
    struct varve_slice end;     /* the first key after those; empty: there is none */
    struct env *env;            /* tells how much room there is */
    struct server_clock *clock; /* the wall clock of `env`; undo_source_restore sets it */
    const atomic_bool *stop_requested;

    /* Results */
    /* The server, or each group of a sharded store, before the source was read. */
    struct server_position servers[SLOT_GROUPS_MAX];
    size_t server_count;
    struct slot_set slots;      /* the temporary store is right only about the keys of these */
    char until[UTC_TEXT_BYTES]; /* the moment, as an absolute time or a revision */
};

/* Restores the bucket or backup at source->address into the empty directory `path`, as a store.
 * Only its keys with the prefix and in `slots` are right. Prints which state that is, or why it
 * fails. */
enum cli_exit undo_source_restore(struct undo_source *source, const char *path);

#endif

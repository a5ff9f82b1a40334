/*
 * programs/cli/backup/subcommands.h: the subcommands of `varve backup` that have files of their
 * own. `address` names a bucket, which is a folder or a place in S3.
 */
#ifndef PROGRAMS_CLI_BACKUP_SUBCOMMANDS_H
#define PROGRAMS_CLI_BACKUP_SUBCOMMANDS_H

#include <stdatomic.h>

#include "programs/cli/command.h"

/* Prints a new key for encrypting a bucket. */
enum cli_exit cli_backup_key(void);
/* Copies the server's store and then its changes to the bucket, until a signal ends that. */
enum cli_exit cli_backup_to(struct cli *cli, const char *address);
/* Prints the recovery windows of the bucket: the periods of which it can restore every moment. */
enum cli_exit cli_backup_list_bucket(struct cli *cli, const char *address);
/* Removes the timeline that --history specifies from the bucket, if a later one has replaced it. */
enum cli_exit cli_backup_remove_timeline(struct cli *cli, const char *address);
/* Writes the keys with `prefix` back into the server, as a bucket or a single backup has them.
 * With --all, `prefix` is NULL. */
enum cli_exit cli_backup_undo(struct cli *cli, const char *address, char *prefix);
/* Lists the values that `key` has had, according to the bucket. */
enum cli_exit cli_backup_versions(struct cli *cli, const char *address, char *key);

/* Keeps signals from ending the process, so that the command can remove its temporary store. From
 * now on they only set cli_interrupted and the returned flag. */
const atomic_bool *cli_defer_stop(void);

#endif

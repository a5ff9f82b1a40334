/*
 * programs/cli/import/loader.h: checks the puts of an import, and writes them in batches.
 * Not thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_LOADER_H
#define PROGRAMS_CLI_IMPORT_LOADER_H

#include "programs/cli/command.h"
#include "programs/cli/import/input.h"
#include "programs/cli/import/summary.h"

enum duplicate_rule {
    DUPLICATES_FAIL,
    DUPLICATES_COUNTED,   /* the last put of a key wins */
    DUPLICATES_UNCHECKED, /* they are not looked for */
};

struct loader_options {
    struct cli *cli;
    struct varve_slice strip, add;   /* borrowed prefixes */
    struct varve_slice token_prefix; /* borrowed; empty if the token has none, or it is unknown */
    enum duplicate_rule duplicates;
    size_t value_bytes_max;
    bool writes; /* false: it only checks, and in a dry run looks up which keys exist */
};

/* Returns a loader for one pass over the input, or NULL if there is no memory. Until loader_finish,
 * nobody else may use the store. */
struct loader *loader_create(const struct loader_options *options);

/* Checks and copies a put, which comes from the current record of `input`. Its value is base64
 * text if the store keeps that. Fails as input.h describes. Returns VARVE_CANCELLED if the import
 * is being abandoned, after Ctrl-C or a failed request; loader_finish tells which.
 * VARVE_DENIED: the key lies outside the token's prefix, and `input` describes that too. */
MUST_CHECK enum varve_status loader_add(struct loader *loader, struct input *input,
                                        struct varve_client_op put);

/* Begins to write the puts that have been added, although their batch is not full. `context` is the
 * loader. VARVE_CANCELLED: as for loader_add. */
MUST_CHECK enum varve_status loader_flush(void *context);

/* Returns the size of the largest value that the store may take. `context` is the loader. */
size_t loader_read_value_limit(void *context);

/* Waits for the batch that is being sent. If `is_complete`, also writes the remaining puts, and
 * otherwise drops them. Returns the exit status of the writes. */
enum cli_exit loader_finish(struct loader *loader, bool is_complete);

/* Returns what was written or skipped, even after a failure. Call loader_finish first. */
struct summary loader_summarize(const struct loader *loader);

/* Call loader_finish first. */
void loader_free(struct loader *loader);

#endif

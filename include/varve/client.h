/*
 * varve/client.h: a client of varved, the server. It speaks HTTP or HTTPS and needs no store.
 *
 * A client is one connection, and belongs to one thread at a time; different clients are
 * independent. The results of a call are borrowed until the next call on the same client. Keys have
 * 1 to 4,096 bytes, and the server limits the size of values. Both may contain any bytes. A
 * revision is the number of the commit that wrote a key; 0 stands for an absent key.
 *
 * A forked child may use or close a client that was not in a call during the fork. The child opens
 * its own connection, and keeps the inherited socket unused until it exits.
 *
 *     struct varve_client *client;
 *     struct varve_error error;
 *     if (varve_client_open(NULL, &client, &error) != VARVE_OK)
 *         ...
 *     enum varve_status status = varve_client_put(client, varve_slice_str("example/1"),
 *                                                 varve_slice_str("Ada"), NULL, NULL);
 *     if (status != VARVE_OK)
 *         fprintf(stderr, "%s\n", varve_client_failure(client)->text);
 *     varve_client_close(client);
 *
 * In a sharded store any node will do, because it forwards each request to the key's group.
 * Atomicity, snapshots and revisions hold within a group. A call that concerns all groups returns
 * the sum of their revisions, and fails with VARVE_BUSY if any group is down. The calls for status
 * and administration concern only the node in use, and its group.
 *
 * Every call that talks to the server may also return these; varve_client_failure says more:
 * VARVE_UNREACHABLE: there is no server, or it did not respond in time. No write was sent.
 * VARVE_OUTCOME_UNKNOWN: a write was sent, and the response is missing or is inconclusive, such as
 *     a 5xx status from a proxy. A delete also returns this if the caller asks for its revision and
 *     a proxy has removed it.
 * VARVE_BUSY: the server is overloaded or not ready. Nothing was written; try again later.
 * VARVE_READ_ONLY: a write or sync has failed in the server, which needs a restart. Nothing was
 *     written.
 * VARVE_NO_SPACE: the server has no room for the write. Nothing was written.
 * VARVE_INVALID: the server rejects the request or the token.
 * VARVE_TOO_LARGE: the request exceeds a size limit.
 * VARVE_CORRUPT: the store has damaged data, or the response is not from varved.
 * VARVE_IO: another failure has occurred inside the server.
 * VARVE_NO_MEMORY: an allocation has failed in the client. After this status, and after a response
 *     that is not from varved, a write may have happened.
 */
#ifndef VARVE_CLIENT_H
#define VARVE_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/attributes.h>
#include <varve/options.h>
#include <varve/slice.h>
#include <varve/status.h>

#ifdef __cplusplus
extern "C" {
#endif

struct varve_client;

struct varve_client_options {
    /* Default "http://127.0.0.1:7070"; may end in a path prefix. For a cluster, the URLs of several
     * nodes with commas between them. The client stays with one node. It tries the next if there is
     * no connection, if a read gets no response, or if the node is starting, stopping or cut off.
     * After a write whose outcome is unknown, only the next call goes to the next node. */
    const char *url;
    /* A private file whose first line is the token; default NULL: no token. After a 401 the client
     * reads this path again, and repeats the request once if it finds a new token. */
    const char *token_file;
    /* The only CAs to trust, in PEM; default NULL: the system's. Each new connection reads it. */
    const char *ca_file;
    /* The time limit for connecting, and for any period in which no data is transferred; default
     * 10,000. It grows by a second for each 32 KB that were sent, which a slow link may still be
     * carrying. For requests whose duration depends on the size of the store (ranges, counts,
     * backups, compactions), it only applies to connecting. */
    uint32_t timeout_ms;
    /* Whether to retry, until timeout_ms has passed, a request that the server refused temporarily;
     * default true. The client waits as long as the server's Retry-After says, and fails at once if
     * that would exceed timeout_ms. A write whose outcome is unknown is never retried. */
    bool retry;
    const char *token; /* the token itself, in place of token_file; default NULL */
    /* Whether the token may go to another machine over http://, where the network can read it;
     * default false. If it is false, varve_client_open refuses such a `url`, and a call fails if a
     * server redirects it to a group at such a URL. Certificates are verified either way. */
    bool insecure;
};

/* Sets every field to its default. */
VARVE_API void varve_client_options_init(struct varve_client_options *options);

/* Creates a client, which connects when it sends its first request. `options` may be NULL
 * (defaults). Caller frees with varve_client_close.
 * VARVE_INVALID: an option is bad, and `ret_error` names it.
 * VARVE_NOT_FOUND: `token_file` does not exist.
 * VARVE_IO: it cannot be read. `ca_file` is read only when connecting.
 * VARVE_NO_MEMORY: an allocation has failed. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_open(const struct varve_client_options *options, struct varve_client **ret_client,
                  struct varve_error *ret_error);

/* Closes the connection, and frees the client. Accepts NULL. */
VARVE_API void varve_client_close(struct varve_client *client);

struct varve_client_failure {
    enum varve_status status;
    int http_status; /* 0: there was no response */
    char code[32];   /* the server's error code, such as "value_too_large"; may be empty */
    char text[512];  /* a human-readable message, one line */
    /* After VARVE_CONFLICT: the key's current revision. After a range that was cut off: that of its
     * snapshot. */
    uint64_t revision;
};

/* Returns the details of the last call that has failed. */
VARVE_API const struct varve_client_failure *
varve_client_failure(const struct varve_client *client);

/* Reads the value of a key. For the key's attributes, use a batch with VARVE_CLIENT_GET.
 * VARVE_NOT_FOUND: there is no such key. No other status means that. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_get(struct varve_client *client,
                                                              struct varve_slice key,
                                                              struct varve_slice *ret_value,
                                                              uint64_t *ret_revision);

enum varve_client_sync {
    VARVE_CLIENT_SYNC_DEFAULT, /* use the server's setting */
    VARVE_CLIENT_SYNC_ON,      /* the response comes when the write is on stable storage */
    VARVE_CLIENT_SYNC_OFF,
};

/* Options of a write. A zeroed struct means no condition and no expiry. */
struct varve_client_write {
    uint64_t ttl_ms;      /* milliseconds to live; 0: no expiry. Must be 0 for a delete. */
    bool if_absent;       /* only if there is no such key */
    uint64_t if_revision; /* only if the key has this revision; 0: no condition */
    enum varve_client_sync sync;
};

/* Write or delete one key. `how` and `ret_revision` may be NULL. Deleting a key that is absent
 * succeeds.
 * VARVE_CONFLICT: the condition does not hold. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_put(struct varve_client *client, struct varve_slice key, struct varve_slice value,
                 const struct varve_client_write *how, uint64_t *ret_revision);
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_delete(struct varve_client *client, struct varve_slice key,
                    const struct varve_client_write *how, uint64_t *ret_revision);

/* Applies `patch`, a JSON Merge Patch (RFC 7396), to the key's JSON value atomically. Whatever the
 * patch doesn't name keeps its exact bytes, and the key keeps its expiry. `how` and `ret_revision`
 * may be NULL. `how` must not have `ttl_ms` or `if_absent`.
 * VARVE_NOT_FOUND: there is no such key.
 * VARVE_CONFLICT: the condition does not hold.
 * VARVE_INVALID: the patch is not JSON or, with the failure's code "not_json", the value isn't. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_patch(struct varve_client *client, struct varve_slice key, struct varve_slice patch,
                   const struct varve_client_write *how, uint64_t *ret_revision);

/*
 * Batches: all of the operations happen in one commit, or none of them.
 */
enum varve_client_op_kind {
    VARVE_CLIENT_PUT,
    VARVE_CLIENT_DELETE,
    VARVE_CLIENT_GET,   /* sees the earlier writes of the batch */
    VARVE_CLIENT_CHECK, /* requires that the key has `revision` before the batch; 0: absent */
    /* The next two delete any number of keys, including those that the batch has written before. No
     * bound may be empty. */
    VARVE_CLIENT_DELETE_RANGE,  /* from `key`, inclusive, to `end`, exclusive, which is greater */
    VARVE_CLIENT_DELETE_PREFIX, /* all keys that begin with `key` */
    /* Adds `by` to a decimal value; an absent key counts as 0, and `ttl_ms` applies only to such a
     * new key. The results are the sum, as text in `value`, and the expiry, in `attributes`. */
    VARVE_CLIENT_ADD,
    /* Gives the key the time to live `ttl_ms`, or none if that is 0, and a new revision. Its value
     * and its modification time stay. If the key is absent, it fails like a check. It costs as much
     * as a put: the server writes the value again, and subscribers get it again. All values that
     * one batch touches must together fit into the server's `max_value_bytes` plus 1 MiB. */
    VARVE_CLIENT_TOUCH,
    /* Requires that the key has `value` before the batch. Use it to check that you still hold a
     * lock, whose revision changes with each renewal while its value stays. If it fails, it is the
     * only operation marked `failed`. */
    VARVE_CLIENT_CHECK_VALUE,
    /* Applies `value`, a JSON Merge Patch (RFC 7396), to the key's JSON value. The key keeps its
     * expiry. If the key is absent, it fails like a check. */
    VARVE_CLIENT_PATCH,
};
struct varve_client_op {
    enum varve_client_op_kind kind;
    struct varve_slice key;
    struct varve_slice value; /* input of a put or a check by value, result of a get */
    struct varve_slice end;   /* of VARVE_CLIENT_DELETE_RANGE */
    int64_t by;               /* of VARVE_CLIENT_ADD */
    uint64_t ttl_ms;          /* milliseconds to live; 0: no time to live */
    /* Input of a put: `expires_at_ms` is a Unix time here, and replaces `ttl_ms`. The key never
     * expires if both are 0.
     * Result of a get or an add, which ignore what it was before. A get of a key that the same
     * batch has written does not know the commit's time, so its `modified_at_ms` is 0 unless the
     * put gave one.
     * A touch takes only `ttl_ms`: with `expires_at_ms`, the batch fails with VARVE_INVALID. */
    struct varve_attributes attributes;
    /* The revision that a check expects. A get or a failed check sets it to the key's current
     * revision, or to 0 if the key is absent. */
    uint64_t revision;
    bool failed; /* result after VARVE_CONFLICT: this operation's condition does not hold */
};

/* Executes the operations as one batch.
 * VARVE_CONFLICT: a check does not hold; see `failed`.
 * VARVE_TOO_LARGE: the batch exceeds 10,000 operations, 100 range deletions or the server's limit
 *     of bytes.
 * VARVE_INVALID: with the failure's code "not_a_number", an add has found a value that is not a
 *     number, or would overflow. With "cross_slot" or "needs_group", the store is sharded, and the
 *     keys do not share a {tag}. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_batch(struct varve_client *client, struct varve_client_op *ops, size_t count,
                   enum varve_client_sync sync, uint64_t *ret_revision);
/* Sends the operations that belong to the same group as the first key, as one batch. Call it in a
 * loop to write many keys that need no common commit. It moves those operations to the front of
 * `ops`, without reordering them or the remaining ones. `ret_count` receives their number, also
 * after a failure; that is `count` unless the store is sharded. Range deletions are not allowed. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_batch_some(struct varve_client *client, struct varve_client_op *ops, size_t count,
                        enum varve_client_sync sync, size_t *ret_count);

/*
 * Ranges, in the order of the keys.
 */
struct varve_client_item {
    struct varve_slice key, value;
    uint64_t revision;
    struct varve_attributes attributes;
    uint64_t value_size; /* in bytes, also with keys_only */
};
/* A range has the keys that satisfy all of `prefix`, `start` and `end`. */
struct varve_client_range {
    struct varve_slice prefix;     /* empty: any */
    struct varve_slice start, end; /* inclusive, exclusive; empty: no bound */
    uint64_t limit;                /* maximum number of items; 0: no limit */
    bool reverse;                  /* from the end to the start; the bounds keep their meaning */
    bool keys_only;                /* the values are empty */
    /* False: reads one stream from a consistent snapshot; the server cuts it off if the caller
     * reads nothing for half a minute. True: reads pages, each from its own snapshot, so the caller
     * may take any time. */
    bool paged;
    /* In a cluster, reads the node's own state, which needs no quorum but may lack acknowledged
     * writes. */
    bool stale;
    /* If NULL, damage in the store fails the scan. Otherwise the scan skips damaged data, and on
     * success stores the number of unreadable keys, blocks and files here. Cannot be combined with
     * `paged`. */
    uint64_t *ret_damaged;
    /* In a sharded store, only the keys of this group; NULL: of all. A paged range then fails with
     * VARVE_HISTORY_CHANGED if the group's slots move in its middle. */
    const char *group;
};
/* Narrows the range to the keys behind `key` in its direction, like the parameter `after` of the
 * HTTP API: the last key of one page gives the next page. Set the bounds and `reverse` first. An
 * empty key changes nothing. The range then borrows `key` and `storage`, which must not overlap. */
VARVE_API void varve_client_range_after(struct varve_client_range *range, struct varve_slice key,
                                        uint8_t storage[VARVE_KEY_BYTES_MAX]);

/* Called for each item, which is borrowed until the callback returns. The callback must not use the
 * client. Any status but VARVE_OK ends the scan, and varve_client_range returns that status. */
typedef enum varve_status (*varve_client_item_fn)(void *context,
                                                  const struct varve_client_item *item);

/* Reads a range, and calls `each` for every item. After VARVE_OK, `each` has received the whole
 * range, up to its limit. `ret_revision` (may be NULL) receives the revision of the last snapshot
 * that was read.
 * VARVE_UNREACHABLE: the response was cut off. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_range(struct varve_client *client, const struct varve_client_range *range,
                   varve_client_item_fn each, void *context, uint64_t *ret_revision);

/* Counts the keys in the range. Only its `prefix`, `start`, `end`, `stale` and `group` are used. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_count(struct varve_client *client, const struct varve_client_range *range,
                   uint64_t *ret_count);

/* Deletes the range in one commit, however many keys it has. Only its `prefix`, or both `start` and
 * `end`, are used. `ret_revision` may be NULL. In a sharded store each group has a commit of its
 * own.
 * VARVE_INVALID: a bound is empty, or there is both a prefix and a bound.
 * VARVE_BUSY: slots are being moved.
 * VARVE_OUTCOME_UNKNOWN: perhaps only some groups have deleted their part. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_delete_range(struct varve_client *client, const struct varve_client_range *range,
                          enum varve_client_sync sync, uint64_t *ret_revision);

/*
 * Following the store: every commit, in order, once. When a key expires there is no commit, so a
 * subscriber has to drop it at its expiry time. */
enum varve_client_change_kind {
    /* Comes first. If `more` is set, the existing keys follow as puts, and then _SYNCED. If the
     * connection breaks before that, _START comes again: drop the keys that you have got so far. */
    VARVE_CLIENT_CHANGE_START,
    VARVE_CLIENT_CHANGE_PUT,
    VARVE_CLIENT_CHANGE_DELETE,
    VARVE_CLIENT_CHANGE_DELETE_RANGE, /* from `item.key` to `end`; an empty bound is open */
    VARVE_CLIENT_CHANGE_SYNCED,
    VARVE_CLIENT_CHANGE_PROGRESS, /* nothing has changed up to `position` */
    /* The connection is lost, and the client is about to try again. varve_client_failure says why,
     * and may be called from the callback. */
    VARVE_CLIENT_CHANGE_RETRY,
};
struct varve_client_change {
    enum varve_client_change_kind kind;
    struct varve_client_item item;
    struct varve_slice end;
    uint64_t time_ms; /* of the commit, in Unix milliseconds; 0 outside a commit */
    bool more;        /* the commit, or the list of present keys, continues */
    /* The last complete commit, as "HISTORY.REVISION", for a later `since`. Empty: none yet. */
    const char *position;
    struct varve_slice json; /* the server's line, without its line feed; empty for _RETRY */
};
struct varve_client_follow {
    struct varve_slice prefix;     /* empty: any; `start` and `end` narrow it */
    struct varve_slice start, end; /* inclusive, exclusive; empty: no bound */
    const char *since;             /* a position, or a bare revision; NULL: now */
    bool initial;                  /* the present keys first; cannot be combined with `since` */
    bool keys_only;                /* the values are empty */
    uint32_t heartbeat_s;          /* time without a change until _PROGRESS: 1 to 60; 0: 15 */
    /* In a sharded store, only one group can be followed: this one, or if it is NULL that of the
     * {tag} in `prefix`. When the slot of that tag moves, or without a tag any slot of the group,
     * the result is VARVE_HISTORY_CHANGED. */
    const char *group;
};
/* `change` is borrowed until the callback returns. The callback must not use the client. Any status
 * but VARVE_OK ends varve_client_follow, which returns that status. */
typedef enum varve_status (*varve_client_change_fn)(void *context,
                                                    const struct varve_client_change *change);

/* Follows the store's changes, and calls `each` for every one, until `each` or the feed fails. Once
 * the server has been reached, the client resumes by itself, at any node and for as long as it
 * takes, and never passes on a part of a commit twice.
 * VARVE_HISTORY_GONE: the changes after the position are not kept any more. Begin again with
 *     `initial`.
 * VARVE_HISTORY_CHANGED: the position belongs to another store, or a crash has undone it. Begin
 *     again with `initial`. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_follow(struct varve_client *client, const struct varve_client_follow *follow,
                    varve_client_change_fn each, void *context);

/*
 * Status and administration of the server.
 */
enum varve_client_document {
    VARVE_CLIENT_HEALTH, /* VARVE_BUSY if the server is not ready; the document says why */
    VARVE_CLIENT_STATS,
    VARVE_CLIENT_VERSION,
};
/* Returns the document as JSON, in the form that the server's /openapi.json describes. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_read(struct varve_client *client,
                                                               enum varve_client_document which,
                                                               struct varve_slice *ret_json);

/* Flush the server's memtable, or compact a range, and block until that is done. A range with empty
 * bounds is the whole store. The compaction erases deleted data, and may return VARVE_NOT_ERASED;
 * see varve_erase in varve/db.h. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_flush(struct varve_client *client);
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_compact(struct varve_client *client, struct varve_slice start, struct varve_slice end);

/* Discards the unreadable parts of damaged tables. Without `accept_data_loss` it only reports what
 * that would lose. See varve_discard_damaged in varve/db.h. Calls `each` only after a success. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_discard_damaged(struct varve_client *client, bool accept_data_loss, varve_loss_fn each,
                             void *context);

struct varve_client_backup {
    uint64_t revision, files, bytes;
    uint64_t tables_damaged; /* 0, unless the backup salvages */
    uint64_t history;        /* the store's id: see varve/changes.h */
};
/* A backup whose name begins with this prefix is temporary: it is uploaded to another machine, and
 * then removed. It does not count as the server's newest backup, and a token with the scope
 * `backup` may create it. */
#define VARVE_CLIENT_OFFSITE_PREFIX "offsite-"
enum varve_client_backup_flag {
    /* For a store with damaged tables: see VARVE_BACKUP_SALVAGE in varve/backup.h. */
    VARVE_CLIENT_BACKUP_SALVAGE = 1 << 0,
    /* For a node without quorum: see `stale` in struct varve_client_range. */
    VARVE_CLIENT_BACKUP_STALE = 1 << 1,
};

/* Creates a backup in the server's backup folder. The name has 1 to 64 characters from
 * [A-Za-z0-9._:+-], and does not begin with a dot. `flags` is 0 or a mask of enum
 * varve_client_backup_flag.
 * VARVE_EXISTS: the name is taken. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_backup(struct varve_client *client, const char *name, unsigned flags,
                    struct varve_client_backup *ret_backup);

#ifdef __cplusplus
}
#endif
#endif

/*
 * varve/client.h: a client of varved, the server. It speaks HTTP or HTTPS and needs no store.
 *
 * A client is one connection, and belongs to one thread at a time; different clients are
 * independent. What a call gives is borrowed until the next call on the same client. Keys are 1 to
 * 4,096 bytes, values up to what the server allows, both of any bytes; a revision is the number of
 * the commit that wrote a key, and 0 stands for no key.
 *
 *     struct varve_client *client;
 *     struct varve_error error;
 *     if (varve_client_open(NULL, &client, &error) != VARVE_OK)
 *         ...
 *     enum varve_status status = varve_client_put(client, varve_slice_str("user/1"),
 *                                                 varve_slice_str("Ada"), NULL, NULL);
 *     if (status != VARVE_OK)
 *         fprintf(stderr, "%s\n", varve_client_failure(client)->text);
 *     varve_client_close(client);
 *
 * Every call that talks to the server may give, beside what it names itself:
 * VARVE_CLOSED: there is no server, or no response in time; a write was not sent.
 * VARVE_OUTCOME_UNKNOWN: a write was sent, and the response is missing or says so.
 * VARVE_BUSY, VARVE_READ_ONLY, VARVE_NO_SPACE: the server refuses for now; nothing was written.
 * VARVE_INVALID: the server refuses the request, or the token; VARVE_TOO_LARGE: something in it.
 * VARVE_CORRUPT: damaged data in the store, or a response that is none of varved's.
 * VARVE_IO: another failure inside the server. VARVE_NO_MEMORY.
 * varve_client_failure says more.
 */
#ifndef VARVE_CLIENT_H
#define VARVE_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>
#include <varve/status.h>

#ifdef __cplusplus
extern "C" {
#endif

struct varve_client;

struct varve_client_options {
    const char *url;        /* default "http://127.0.0.1:7070"; a path is put before all others */
    const char *token_file; /* holds the token, in its first line; default NULL: no token */
    const char *ca_file;    /* certificates to trust, in PEM; default NULL: the system's */
    /* To connect, and then until something moves; default 10,000. Requests that take as long as the
     * store is large (ranges, counts, backups, compactions) may take any time while the server is
     * there. */
    uint32_t timeout_ms;
    /* Whether a request that the server refused for the moment is sent again until timeout_ms has
     * passed; default true. Nothing else is: a write whose outcome is unknown is never repeated. */
    bool retry;
};
VARVE_API void varve_client_options_init(struct varve_client_options *options);

/* Connects with the first request. `options` may be NULL (defaults). Caller frees with
 * varve_client_close. VARVE_INVALID (an option), VARVE_NOT_FOUND, VARVE_IO (a file cannot be read),
 * VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_open(const struct varve_client_options *options, struct varve_client **ret_client,
                  struct varve_error *ret_error);
VARVE_API void varve_client_close(struct varve_client *client); /* takes NULL */

/* What is known of the last call that failed. */
struct varve_client_failure {
    enum varve_status status;
    int http_status;   /* 0: there was no response */
    char code[32];     /* the server's name for it, such as "value_too_large"; may be empty */
    char text[512];    /* for people, in one line */
    uint64_t revision; /* after VARVE_CONFLICT: the key's now */
};
VARVE_API const struct varve_client_failure *
varve_client_failure(const struct varve_client *client);

/* VARVE_NOT_FOUND is the only status that says that the key is absent. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_get(struct varve_client *client,
                                                              struct varve_slice key,
                                                              struct varve_slice *ret_value,
                                                              uint64_t *ret_revision);

enum varve_client_sync {
    VARVE_CLIENT_SYNC_DEFAULT, /* as the server is set */
    VARVE_CLIENT_SYNC_ON,      /* the response comes when the write is on stable storage */
    VARVE_CLIENT_SYNC_OFF,
};

/* How to write a key; zeroed: always and for good. */
struct varve_client_write {
    uint64_t ttl_s;       /* seconds to live; 0: for good. Not for a deletion. */
    bool if_absent;       /* only if there is no such key */
    uint64_t if_revision; /* only over this revision; 0: over any */
    enum varve_client_sync sync;
};
/* `how` and `ret_revision` may be NULL. VARVE_CONFLICT: the condition does not hold. Deleting a key
 * that is absent is VARVE_OK. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_put(struct varve_client *client, struct varve_slice key, struct varve_slice value,
                 const struct varve_client_write *how, uint64_t *ret_revision);
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_delete(struct varve_client *client, struct varve_slice key,
                    const struct varve_client_write *how, uint64_t *ret_revision);

/*
 * Batches: all of the operations happen in one commit, or none of them.
 */
enum varve_client_op_kind {
    VARVE_CLIENT_PUT,
    VARVE_CLIENT_DELETE,
    VARVE_CLIENT_GET,   /* sees the earlier writes of the batch */
    VARVE_CLIENT_CHECK, /* the key's revision before the batch is `revision`; 0: it is absent */
};
struct varve_client_op {
    enum varve_client_op_kind kind;
    struct varve_slice key;
    struct varve_slice value; /* of a put; set by a get */
    uint64_t ttl_s;           /* of a put: seconds to live, or */
    uint64_t expires_at;      /* unix seconds; both 0: for good. Set by a get. */
    uint64_t revision; /* of a check; set by a get, and by a check that does not hold: what it
                        * is now, 0 if the key is absent */
};
/* VARVE_CONFLICT: a check does not hold. VARVE_TOO_LARGE: over 10,000 operations or the server's
 * limit of bytes. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_batch(struct varve_client *client, struct varve_client_op *ops, size_t count,
                   enum varve_client_sync sync, uint64_t *ret_revision);

/*
 * Ranges, in the order of the keys.
 */
struct varve_client_item {
    struct varve_slice key, value;
    uint64_t revision;
    uint64_t expires_at; /* unix seconds; 0: never */
};
struct varve_client_range {
    struct varve_slice prefix;     /* or */
    struct varve_slice start, end; /* inclusive, exclusive; empty: no bound */
    uint64_t limit;                /* 0: all */
    bool reverse;                  /* from the end to the start; the bounds keep their meaning */
    bool keys_only;                /* the values are empty */
    /* False: one stream from one consistent view, which the server cuts off if the caller takes
     * nothing of it for half a minute. True: pages, each a view of its own, for callers that may
     * take any time. */
    bool paged;
};
/* Takes an item, which is borrowed until it returns; it must not use the client. Any status but
 * VARVE_OK ends the range and is returned. */
typedef enum varve_status (*varve_client_item_fn)(void *context,
                                                  const struct varve_client_item *item);
/* VARVE_OK: `each` had all of the range, up to its limit. VARVE_CLOSED: it was cut off. The
 * revision (may be NULL) is that of the last view. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_range(struct varve_client *client, const struct varve_client_range *range,
                   varve_client_item_fn each, void *context, uint64_t *ret_revision);

/* The number of keys; `limit`, `reverse` and the like are not looked at. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_count(struct varve_client *client, const struct varve_client_range *range,
                   uint64_t *ret_count);

/*
 * The server itself.
 */
enum varve_client_document {
    VARVE_CLIENT_HEALTH, /* VARVE_BUSY if it is not ready: the document says why */
    VARVE_CLIENT_STATS,
    VARVE_CLIENT_VERSION,
};
/* In JSON, as the server's /openapi.json describes it. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_read(struct varve_client *client,
                                                               enum varve_client_document which,
                                                               struct varve_slice *ret_json);

/* Each returns when it is done. A range of empty bounds is the whole store. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_client_flush(struct varve_client *client);
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_compact(struct varve_client *client, struct varve_slice start, struct varve_slice end);

struct varve_client_backup {
    uint64_t revision, files, bytes;
};
/* Makes a backup of that name in the server's folder for backups: 1 to 64 of A-Z a-z 0-9 . _ -, no
 * dot first. VARVE_EXISTS. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_client_backup(struct varve_client *client, const char *name,
                    struct varve_client_backup *ret_backup);

#ifdef __cplusplus
}
#endif
#endif

/*
 * service/config/token_auth.h: the clients' tokens and their scopes. It does not know which scope a
 * request needs. The token file contains only digests, so that reading it does not reveal a token:
 *
 *   # name   scopes       digest of the token, without a line feed
 *   grafana  metrics      sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824
 *   offsite  backup       sha256:486ea46224d1bb4fb680f34f7c9ad96a8f24ec88be73ea8e5a6c65260e9cb8a7
 *   shop     read,write   sha256:fcde2b2edba56bf408601fb721fe9b5c338d10ee429ea04fae55... prefix=a/
 *   guest    read         sha256:84983c60f7daadc1cb8698621f802c0d9f... expires=2027-03-01T12:00Z
 *   public   read         anonymous prefix=images/
 *
 * A token with a prefix, which is percent-encoded, opens only the keys that begin with it. One line
 * may have `anonymous` in place of the digest. It gives the rights of requests without a token.
 * `prefix=` and `expires=` may come in either order. Lookups also find tokens that have expired.
 *
 * A name has 1 to TOKEN_NAME_BYTES - 1 characters of A-Z a-z 0-9 . _ - and identifies the token in
 * the log. Fields are separated by blanks; lines that begin with # are comments. Any number of
 * threads may read a list, while none changes it.
 */
#ifndef SERVICE_CONFIG_TOKEN_AUTH_H
#define SERVICE_CONFIG_TOKEN_AUTH_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/slice.h"
#include "base/status.h"

#define TOKEN_NAME_BYTES 64u
#define TOKEN_DIGEST_BYTES 32u /* SHA-256 */

enum token_scope {
    TOKEN_READ = 1 << 0,
    TOKEN_WRITE = 1 << 1,
    TOKEN_ADMIN = 1 << 2,
    TOKEN_BACKUP = 1 << 3,  /* just what `varve backup to` needs */
    TOKEN_PEER = 1 << 4,    /* just what nodes need of each other */
    TOKEN_METRICS = 1 << 5, /* just /metrics and /stats */
};
#define TOKEN_SCOPES_ALL                                                                           \
    (TOKEN_READ | TOKEN_WRITE | TOKEN_ADMIN | TOKEN_BACKUP | TOKEN_PEER | TOKEN_METRICS)

#define TOKEN_PREFIX_BYTES_MAX 256u

struct token_prefix {
    uint16_t size; /* 0: all keys */
    uint8_t data[TOKEN_PREFIX_BYTES_MAX];
};

enum token_source { TOKEN_FROM_FILE, TOKEN_FROM_SECRET, TOKEN_MANAGED };

struct token {
    char name[TOKEN_NAME_BYTES];
    unsigned scopes;                    /* enum token_scope, or-ed */
    uint8_t digest[TOKEN_DIGEST_BYTES]; /* zeroed if it is anonymous */
    struct token_prefix prefix;
    uint64_t expires_at_ms; /* Unix time; 0: never */
    bool is_anonymous;
    bool is_withdrawn; /* true if token_list_withdraw has found that its file no longer grants it */
    enum token_source source;
};

/* Returns whether this machine's wall clock has reached a token's `expires_at_ms`. */
bool token_expiry_has_passed(uint64_t expires_at_ms);

struct token_list;

/* Parses the text of a token file, which may have up to LIMIT_TOKENS tokens with unique names and
 * digests. An empty list lets nobody in, so that the last token can be revoked. Fails with
 * VARVE_INVALID, with the number of any faulty line in `ret_error`, or VARVE_NO_MEMORY. Caller
 * frees with token_list_free. */
MUST_CHECK enum varve_status token_list_parse(struct varve_slice text, struct token_list **ret_list,
                                              struct varve_error *ret_error);

/* Reads the tokens from a file, unless `path` is "", and then from `secret_lines`, which has the
 * tokens that are derived from the server's secret. The file must belong to the process's user or
 * to root, and be accessible only to its owner. Returns the errors of secret_file_read and
 * token_list_parse, and VARVE_INVALID if the file's last line has no line feed. */
MUST_CHECK enum varve_status token_list_load(const char *path, struct varve_slice secret_lines,
                                             struct token_list **ret_list,
                                             struct varve_error *ret_error);

/* Applies a file that token_list_load rejects to the `list` that was loaded from it earlier. Marks
 * each of the file's tokens as withdrawn unless a line still grants it unchanged, and never adds or
 * restores a token. A file that is missing or unreadable grants nothing. After an error that may be
 * transient, returns the status of secret_file_read and leaves the list unchanged. */
MUST_CHECK enum varve_status token_list_withdraw(struct token_list *list, const char *path);

/* Returns a hash of the file's contents that token_list_load has read, and of the tokens that have
 * been withdrawn since. */
uint64_t token_list_file_hash(const struct token_list *list);

void token_list_free(struct token_list *list); /* accepts NULL */

/* Returns NULL if there is no memory. The copy of NULL is an empty list. */
struct token_list *token_list_copy(const struct token_list *list);

/* Appends a copy of `token` to the list. Returns NULL, or a static text that says why the token is
 * not allowed there. */
const char *token_list_add(struct token_list *list, const struct token *token);
/* `token` points into the list. */
void token_list_remove(struct token_list *list, const struct token *token);

/* Returns an expired managed token that has to go before `token` can be added: one with its name or
 * its digest, or in a full list the one that expired first. NULL: there is none. */
const struct token *token_list_expired_obstacle(const struct token_list *list,
                                                const struct token *token);

size_t token_list_count(const struct token_list *list);
const struct token *token_list_at(const struct token_list *list, size_t index);

/* These return a token with that name, or with the same digest; NULL: there is none. */
const struct token *token_list_named(const struct token_list *list, const char *name);
const struct token *token_list_alias(const struct token_list *list, const struct token *token);

/* Returns the token with that text, or NULL. The time that this takes does not reveal how much of a
 * digest matched. */
const struct token *token_list_find(const struct token_list *list, struct varve_slice text);

/* Returns the line for requests without a token, or NULL. */
const struct token *token_list_anonymous(const struct token_list *list);

/* Returns whether the list contains a token with the same name, digest, rights and expiry. */
bool token_list_has(const struct token_list *list, const struct token *token);

#define TOKEN_TEXT_BYTES 71u /* "varve-", 64 hexadecimal digits, and a NUL */

/* Makes a random token: its text for the client in `ret_text`, and its entry for a list in
 * `ret_token`. `scopes` is a mask. `prefix` is not encoded; if its `data` is NULL, the token has
 * none. Returns NULL, or a static text that says what is wrong. */
const char *token_generate(struct varve_slice name, unsigned scopes, struct varve_slice prefix,
                           struct token *ret_token, char ret_text[TOKEN_TEXT_BYTES]);

/* Checks and copies a name. Returns NULL, or a static text that says what is wrong. */
const char *token_parse_name(struct varve_slice text, char ret_name[TOKEN_NAME_BYTES]);

/* Appends the token's line of a token file. It must not be anonymous. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status token_append_line(const struct token *token, struct buf *out);

/* Append parts of that line: `read,write`, and ` expires=TIME prefix=a/` as far as the token has
 * them. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status token_append_scopes(const struct token *token, struct buf *out);
MUST_CHECK enum varve_status token_append_limits(const struct token *token, struct buf *out);

/* 32 bits of the digest, by which nodes recognize a token. */
uint32_t token_fingerprint(const struct token *token);

/* Returns the scope with this name, or 0. */
unsigned token_scope_find(struct varve_slice name);

/* Returns a static text for a mask of scopes, such as "read write". Returns "" for no scope, and
 * for a combination that includes backup, peer or metrics. */
const char *token_scopes_text(unsigned scopes);

/* The client's identity and rights. A zeroed one has no rights. */
struct access {
    unsigned scopes;             /* bit mask of enum token_scope */
    char name[TOKEN_NAME_BYTES]; /* token name; empty if no token file is configured */
    struct token_prefix prefix;
    uint64_t expires_at_ms; /* of the token; 0: never */
    bool is_anonymous;      /* the request has shown no token */
};

/* Returns the rights that a token gives. NULL stands for a client of a server without tokens. */
struct access token_access(const struct token *token);

/* Returns the prefix of all keys that the client may touch. It is empty for most clients. */
static inline struct varve_slice access_prefix(const struct access *access)
{
    return varve_slice_of(access->prefix.data, access->prefix.size);
}

/* Returns whether the client may touch all keys from `start` to `*end` (exclusive), or the key
 * `start` if `end` is NULL. Empty bounds are open. */
static inline bool access_covers(const struct access *access, struct varve_slice start,
                                 const struct varve_slice *end)
{
    uint8_t bytes[TOKEN_PREFIX_BYTES_MAX];
    struct varve_slice prefix = access_prefix(access);
    if (prefix.size == 0 || end == NULL)
        return slice_begins(start, prefix);
    struct varve_slice limit = slice_prefix_end(prefix, bytes);
    return varve_slice_compare(start, prefix) >= 0 &&
           (limit.size == 0 || (end->size > 0 && varve_slice_compare(*end, limit) <= 0));
}

#endif

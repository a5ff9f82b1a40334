/*
 * A lookup compares the token's digest with every stored digest in constant time. Random tokens
 * would not need that, because an attacker cannot construct a token for a chosen digest. But
 * configured tokens may be weak.
 */
#include "service/config/token_auth.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>

#include "base/buf.h"
#include "base/crc32c.h"
#include "base/hash.h"
#include "base/slice.h"
#include "base/text/hex.h"
#include "base/text/percent_encoding.h"
#include "os/env.h"
#include "os/secret_file.h"
#include "os/utc.h"
#include "service/config/limits.h"

#define BYTE_ORDER_MARK "\xef\xbb\xbf" /* some editors put it at the beginning of a file */
#define DIGEST_PREFIX "sha256:"
#define ANONYMOUS "anonymous"
#define PREFIX_NAME "prefix="
#define EXPIRES_NAME "expires="
#define WRONG_PREFIX_SIZE "a prefix must be 1 to 256 bytes long"
#define RANDOM_BYTES 32u
#define REQUIRED_FIELDS 3
#define FIELDS 5 /* with the prefix and the expiry */
#define YEAR_10000_MS UINT64_C(253402300800000)

struct token_list {
    uint64_t file_hash;
    size_t count;
    struct token tokens[LIMIT_TOKENS];
};

static const struct {
    const char *name;
    enum token_scope scope;
} scope_names[] = {
    {"read", TOKEN_READ},     {"write", TOKEN_WRITE}, {"admin", TOKEN_ADMIN},
    {"backup", TOKEN_BACKUP}, {"peer", TOKEN_PEER},   {"metrics", TOKEN_METRICS},
};

static bool is_blank(uint8_t byte)
{
    return byte == ' ' || byte == '\t';
}

/* Takes the text before the next `separator` and skips the separator. */
static struct varve_slice take_until(struct varve_slice *rest, uint8_t separator)
{
    const uint8_t *at = rest->size > 0 ? memchr(rest->data, separator, rest->size) : NULL;
    struct varve_slice part =
        varve_slice_of(rest->data, at != NULL ? (size_t)(at - rest->data) : rest->size);
    *rest = slice_skip(*rest, at != NULL ? part.size + 1 : part.size);
    return part;
}

static struct varve_slice take_field(struct varve_slice *rest)
{
    while (rest->size > 0 && is_blank(rest->data[0]))
        *rest = slice_skip(*rest, 1);
    size_t size = 0;
    while (size < rest->size && !is_blank(rest->data[size]))
        size++;
    struct varve_slice field = varve_slice_of(rest->data, size);
    *rest = slice_skip(*rest, size);
    return field;
}

/* Splits a line into its fields and returns their number; FIELDS + 1 if there are too many. */
static size_t split_fields(struct varve_slice line, struct varve_slice fields[FIELDS])
{
    for (size_t count = 0;; count++) {
        struct varve_slice field = take_field(&line);
        if (field.size == 0)
            return count;
        if (count == FIELDS)
            return FIELDS + 1;
        fields[count] = field;
    }
}

const char *token_parse_name(struct varve_slice field, char ret_name[TOKEN_NAME_BYTES])
{
    if (field.size == 0)
        return "the name is empty";
    if (field.size >= TOKEN_NAME_BYTES)
        return "the name is too long";
    for (size_t i = 0; i < field.size; i++) {
        uint8_t c = field.data[i];
        bool is_allowed = (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') ||
                          (c >= 'a' && c <= 'z') || c == '.' || c == '_' || c == '-';
        if (!is_allowed)
            return "a name must consist of A-Z a-z 0-9 . _ -";
    }
    memcpy(ret_name, field.data, field.size);
    ret_name[field.size] = '\0';
    return NULL;
}

static unsigned find_scope(struct varve_slice name,
                           bool (*is_equal)(struct varve_slice, const char *))
{
    for (size_t i = 0; i < ARRAY_COUNT(scope_names); i++) {
        if (is_equal(name, scope_names[i].name))
            return scope_names[i].scope;
    }
    return 0;
}

unsigned token_scope_find(struct varve_slice name)
{
    return find_scope(name, slice_is);
}

static bool begins_any_case(struct varve_slice field, const char *word)
{
    return field.size >= strlen(word) &&
           slice_is_any_case(varve_slice_of(field.data, strlen(word)), word);
}

/* Parses a list such as "read,write" into a mask of enum token_scope. Returns NULL, or what is
 * wrong. */
static const char *parse_scopes(struct varve_slice field, unsigned *ret_scopes)
{
    unsigned scopes = 0;
    bool has_comma = true;
    while (has_comma) {
        size_t size = field.size;
        struct varve_slice name = take_until(&field, ',');
        has_comma = name.size < size; /* so a final comma gives an empty name, which is refused */
        unsigned scope = find_scope(name, slice_is_any_case);
        if (scope == 0 || (scopes & scope) != 0)
            return "expected a comma-separated list of scopes without spaces or duplicates (read, "
                   "write, admin, backup, metrics, peer)";
        scopes |= scope;
    }
    *ret_scopes = scopes;
    return NULL;
}

/* Detects the digest of the empty string. It ends up in a token file if the program that generates
 * the token has failed. */
static bool is_digest_of_nothing(const uint8_t digest[TOKEN_DIGEST_BYTES])
{
    uint8_t nothing[TOKEN_DIGEST_BYTES];
    return gnutls_hash_fast(GNUTLS_DIG_SHA256, "", 0, nothing) == 0 &&
           memcmp(digest, nothing, sizeof nothing) == 0;
}

/* Parses "sha256:" and 64 hexadecimal digits. Returns NULL, or what is wrong. */
static const char *parse_digest(struct varve_slice field, uint8_t ret_digest[TOKEN_DIGEST_BYTES])
{
    if (!begins_any_case(field, DIGEST_PREFIX) ||
        !hex_decode(slice_skip(field, strlen(DIGEST_PREFIX)), ret_digest, TOKEN_DIGEST_BYTES))
        return "a digest must be sha256: followed by 64 hexadecimal digits";
    return is_digest_of_nothing(ret_digest) ? "this is the digest of an empty token" : NULL;
}

/* Parses the name, the scopes and the digest of a line. Returns NULL, or what is wrong. */
static const char *parse_token(const struct varve_slice fields[FIELDS], struct token *ret_token)
{
    struct token token = {.is_anonymous = slice_is_any_case(fields[2], ANONYMOUS)};
    const char *wrong = token_parse_name(fields[0], token.name);
    if (wrong == NULL)
        wrong = parse_scopes(fields[1], &token.scopes);
    if (wrong == NULL && !token.is_anonymous)
        wrong = parse_digest(fields[2], token.digest);
    if (wrong == NULL)
        *ret_token = token;
    return wrong;
}

/* Parses "prefix=" and a percent-encoded key prefix into `token`. Returns NULL, or what is
 * wrong. */
static const char *parse_prefix(struct varve_slice field, struct token *token)
{
    struct token_prefix *prefix = &token->prefix;
    struct varve_slice rest = slice_skip(field, strlen(PREFIX_NAME));
    for (; rest.size > 0 && prefix->size < TOKEN_PREFIX_BYTES_MAX; prefix->size++) {
        if (!percent_take_byte(&rest, &prefix->data[prefix->size]))
            return "the prefix has an invalid percent escape";
    }
    const bool is_too_long = rest.size > 0;
    return prefix->size == 0 || is_too_long ? WRONG_PREFIX_SIZE : NULL;
}

/* Parses "expires=" and a time into `token`. Returns NULL, or what is wrong. */
static const char *parse_expiry(struct varve_slice field, struct token *token)
{
    /* 0 would mean "never", and a year of five digits could not be read back from the list. */
    const bool is_time = utc_parse(slice_skip(field, strlen(EXPIRES_NAME)), &token->expires_at_ms);
    if (!is_time || token->expires_at_ms == 0 || token->expires_at_ms >= YEAR_10000_MS)
        return "expected a timestamp with a time zone, such as " EXPIRES_NAME
               "2027-03-01T12:00:00Z";
    return NULL;
}

/* Parses a field that follows the digest into `token`. Returns NULL, or what is wrong. */
static const char *parse_limit(struct varve_slice field, struct token *token)
{
    if (begins_any_case(field, PREFIX_NAME) && token->prefix.size == 0)
        return parse_prefix(field, token);
    if (begins_any_case(field, EXPIRES_NAME) && token->expires_at_ms == 0)
        return parse_expiry(field, token);
    return "only " PREFIX_NAME " and " EXPIRES_NAME " may follow the digest, each once";
}

bool token_expiry_has_passed(uint64_t expires_at_ms)
{
    return expires_at_ms != 0 && expires_at_ms <= env_wall_ms(env_posix());
}

const char *token_list_add(struct token_list *list, const struct token *token)
{
    if (list->count == LIMIT_TOKENS)
        return "there are too many tokens; the limit is 128 per server";
    if (token->prefix.size > 0 && (token->scopes & ~(unsigned)(TOKEN_READ | TOKEN_WRITE)) != 0)
        return "a token with a prefix cannot have the admin, backup, metrics, or peer scope";
    if (token->is_anonymous && (token->scopes != TOKEN_READ || token->prefix.size == 0))
        return "an " ANONYMOUS " line must have a prefix and only the read scope";
    if (token->is_anonymous && token->expires_at_ms != 0)
        return "an " ANONYMOUS " line cannot expire";
    if (token->is_anonymous && token_list_anonymous(list) != NULL)
        return "only one line may be " ANONYMOUS;

    if (token_list_named(list, token->name) != NULL)
        return "an earlier token has the same name";
    if (token_list_alias(list, token) != NULL)
        return "an earlier token has the same digest";
    list->tokens[list->count++] = *token;
    return NULL;
}

/* Parses one line of a token file. An empty line or a comment yields a token without a name.
 * Returns NULL, or what is wrong. */
static const char *parse_line(struct varve_slice line, struct token *ret_token)
{
    struct varve_slice fields[FIELDS];
    *ret_token = (struct token){0};
    if (line.size > 0 && line.data[line.size - 1] == '\r')
        line.size--;
    size_t count = split_fields(line, fields);
    if (count == 0 || fields[0].data[0] == '#')
        return NULL;
    if (count < REQUIRED_FIELDS || count > FIELDS)
        return "a line must have a name, scopes, and a digest, separated by whitespace, and may "
               "have a prefix and an expiry";
    const char *wrong = parse_token(fields, ret_token);
    for (size_t i = REQUIRED_FIELDS; wrong == NULL && i < count; i++)
        wrong = parse_limit(fields[i], ret_token);
    return wrong;
}

static struct varve_slice skip_byte_order_mark(struct varve_slice text)
{
    const struct varve_slice mark = varve_slice_str(BYTE_ORDER_MARK);
    return slice_begins(text, mark) ? slice_skip(text, mark.size) : text;
}

enum varve_status token_list_parse(struct varve_slice text, struct token_list **ret_list,
                                   struct varve_error *ret_error)
{
    struct token_list *list = calloc(1, sizeof *list);
    if (list == NULL)
        return error_no_memory(ret_error);
    text = skip_byte_order_mark(text);
    for (unsigned number = 1; text.size > 0; number++) {
        struct token token;
        const char *wrong = parse_line(take_until(&text, '\n'), &token);
        if (wrong == NULL && token.name[0] != '\0')
            wrong = token_list_add(list, &token);
        if (wrong != NULL) {
            token_list_free(list);
            return error_set(ret_error, VARVE_INVALID, "line %u: %s", number, wrong);
        }
    }
    *ret_list = list;
    return VARVE_OK;
}

enum varve_status token_list_load(const char *path, struct varve_slice secret_lines,
                                  struct token_list **ret_list, struct varve_error *ret_error)
{
    struct buf text = {0};
    struct varve_error error = {0};
    enum varve_status status = VARVE_OK;
    if (path[0] != '\0')
        status =
            secret_file_read(path, SECRET_FILE_PRIVATE, LIMIT_TOKEN_FILE_BYTES, &text, ret_error);
    const uint64_t file_hash = hash_slice(buf_slice(&text));

    /* A line that has lost its prefix or its expiry would still parse, and grant more. */
    if (status == VARVE_OK && text.size > 0 && text.data[text.size - 1] != '\n')
        status = error_set_path(ret_error, VARVE_INVALID, path,
                                "does not end with a line feed, so its last line may be cut off; "
                                "if that line is complete, add one");
    if (status == VARVE_OK && buf_append_slice(&text, secret_lines) != VARVE_OK)
        status = error_no_memory(ret_error);

    if (status == VARVE_OK) {
        status = token_list_parse(buf_slice(&text), ret_list, &error);
        if (status != VARVE_OK)
            (void)error_set_path(ret_error, status, path, "%s", error.text);
    }
    buf_deinit(&text);
    if (status != VARVE_OK)
        return status;
    (*ret_list)->file_hash = file_hash;

    /* Each of the secret's lines has become one token at the end of the list. Mark those. */
    struct token *token = &(*ret_list)->tokens[(*ret_list)->count];
    for (size_t at = 0; at < secret_lines.size; at++) {
        if (secret_lines.data[at] == '\n') {
            token--;
            token->source = TOKEN_FROM_SECRET;
        }
    }
    return VARVE_OK;
}

enum varve_status token_list_withdraw(struct token_list *list, const char *path)
{
    /* The file's owner and mode don't matter here, because its lines can only keep a token. */
    struct buf text = {0};
    const enum varve_status status =
        secret_file_read(path, SECRET_FILE_OR_EMPTY, LIMIT_TOKEN_FILE_BYTES, &text, NULL);
    const bool is_unreadable = status == VARVE_INVALID; /* too large, or not a regular file */
    if (status != VARVE_OK && !is_unreadable) {
        buf_deinit(&text);
        return status;
    }

    bool is_granted[LIMIT_TOKENS] = {0};
    struct varve_slice rest = skip_byte_order_mark(buf_slice(&text));
    while (!is_unreadable && rest.size > 0) {
        struct token token;
        if (parse_line(take_until(&rest, '\n'), &token) == NULL && token_list_has(list, &token))
            is_granted[token_list_named(list, token.name) - list->tokens] = true;
    }
    buf_deinit(&text);

    for (size_t i = 0; i < list->count; i++) {
        struct token *token = &list->tokens[i];
        if (token->source == TOKEN_FROM_FILE && !is_granted[i] && !token->is_withdrawn) {
            token->is_withdrawn = true;
            list->file_hash = hash_mix(list->file_hash + i + 1);
        }
    }
    return VARVE_OK;
}

uint64_t token_list_file_hash(const struct token_list *list)
{
    return list->file_hash;
}

void token_list_free(struct token_list *list)
{
    free(list);
}

struct token_list *token_list_copy(const struct token_list *list)
{
    struct token_list *copy = calloc(1, sizeof *copy);
    if (copy != NULL && list != NULL)
        *copy = *list;
    return copy;
}

void token_list_remove(struct token_list *list, const struct token *token)
{
    const size_t index = (size_t)(token - list->tokens);
    list->count--;
    memmove(&list->tokens[index], token + 1, (list->count - index) * sizeof *token);
}

const struct token *token_list_expired_obstacle(const struct token_list *list,
                                                const struct token *token)
{
    const struct token *alias = token_list_alias(list, token), *oldest = NULL;
    for (const struct token *other = list->tokens; other < list->tokens + list->count; other++) {
        if (other->source != TOKEN_MANAGED || !token_expiry_has_passed(other->expires_at_ms))
            continue;
        if (other == alias || strcmp(other->name, token->name) == 0)
            return other;
        if (oldest == NULL || other->expires_at_ms < oldest->expires_at_ms)
            oldest = other;
    }
    return list->count == LIMIT_TOKENS ? oldest : NULL;
}

size_t token_list_count(const struct token_list *list)
{
    return list->count;
}

const struct token *token_list_at(const struct token_list *list, size_t index)
{
    return &list->tokens[index];
}

const struct token *token_list_named(const struct token_list *list, const char *name)
{
    for (size_t i = 0; i < list->count; i++) {
        if (strcmp(list->tokens[i].name, name) == 0)
            return &list->tokens[i];
    }
    return NULL;
}

const struct token *token_list_alias(const struct token_list *list, const struct token *token)
{
    /* No early return, so that the time does not reveal which digest has matched. */
    const struct token *found = NULL;
    for (size_t i = 0; i < list->count; i++) {
        if (gnutls_memcmp(list->tokens[i].digest, token->digest, TOKEN_DIGEST_BYTES) == 0)
            found = &list->tokens[i];
    }
    return found;
}

const struct token *token_list_find(const struct token_list *list, struct varve_slice text)
{
    struct token shown;
    if (gnutls_hash_fast(GNUTLS_DIG_SHA256, text.data, text.size, shown.digest) != 0)
        return NULL;
    return token_list_alias(list, &shown);
}

const struct token *token_list_anonymous(const struct token_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        if (list->tokens[i].is_anonymous)
            return &list->tokens[i];
    }
    return NULL;
}

bool token_list_has(const struct token_list *list, const struct token *token)
{
    const struct token *other = token_list_named(list, token->name);
    return other != NULL && other->scopes == token->scopes &&
           other->expires_at_ms == token->expires_at_ms &&
           other->prefix.size == token->prefix.size &&
           memcmp(other->prefix.data, token->prefix.data, token->prefix.size) == 0 &&
           gnutls_memcmp(other->digest, token->digest, sizeof other->digest) == 0;
}

const char *token_generate(struct varve_slice name, unsigned scopes, struct varve_slice prefix,
                           struct token *ret_token, char ret_text[TOKEN_TEXT_BYTES])
{
    if (prefix.data != NULL && (prefix.size == 0 || prefix.size > TOKEN_PREFIX_BYTES_MAX))
        return WRONG_PREFIX_SIZE;
    *ret_token = (struct token){.scopes = scopes, .prefix.size = (uint16_t)prefix.size};
    slice_copy(ret_token->prefix.data, prefix);

    uint8_t bytes[RANDOM_BYTES];
    if (gnutls_rnd(GNUTLS_RND_KEY, bytes, sizeof bytes) != 0)
        return "the server cannot get random numbers";
    snprintf(ret_text, TOKEN_TEXT_BYTES, "varve-");
    hex_encode(bytes, sizeof bytes, ret_text + strlen(ret_text));

    if (gnutls_hash_fast(GNUTLS_DIG_SHA256, ret_text, strlen(ret_text), ret_token->digest) != 0)
        return "the server cannot compute a digest";
    return token_parse_name(name, ret_token->name);
}

enum varve_status token_append_scopes(const struct token *token, struct buf *out)
{
    const char *separator = "";
    for (size_t i = 0; i < ARRAY_COUNT(scope_names); i++) {
        if ((token->scopes & scope_names[i].scope) == 0)
            continue;
        RETURN_UNLESS_OK(buf_append_format(out, "%s%s", separator, scope_names[i].name));
        separator = ",";
    }
    return VARVE_OK;
}

/* Returns whether a byte of a prefix needs no escape in the token file. */
static bool is_plain(uint8_t byte)
{
    return byte > ' ' && byte <= '~' && byte != '%';
}

enum varve_status token_append_limits(const struct token *token, struct buf *out)
{
    char time[UTC_TEXT_BYTES];
    if (token->expires_at_ms != 0)
        RETURN_UNLESS_OK(
            buf_append_format(out, " " EXPIRES_NAME "%s", utc_format(token->expires_at_ms, time)));

    if (token->prefix.size == 0)
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_append_format(out, " " PREFIX_NAME));
    return percent_encode(varve_slice_of(token->prefix.data, token->prefix.size), is_plain, out);
}

enum varve_status token_append_line(const struct token *token, struct buf *out)
{
    char digits[2 * TOKEN_DIGEST_BYTES + 1];
    hex_encode(token->digest, sizeof token->digest, digits);
    RETURN_UNLESS_OK(buf_append_format(out, "%s ", token->name));
    RETURN_UNLESS_OK(token_append_scopes(token, out));
    RETURN_UNLESS_OK(buf_append_format(out, " " DIGEST_PREFIX "%s", digits));
    RETURN_UNLESS_OK(token_append_limits(token, out));
    return buf_append_byte(out, '\n');
}

uint32_t token_fingerprint(const struct token *token)
{
    return crc32c_extend(0, token->digest, sizeof token->digest);
}

const char *token_scopes_text(unsigned scopes)
{
    static const char *const texts[TOKEN_SCOPES_ALL + 1] = {
        [TOKEN_READ] = "read",
        [TOKEN_WRITE] = "write",
        [TOKEN_ADMIN] = "admin",
        [TOKEN_READ | TOKEN_WRITE] = "read write",
        [TOKEN_READ | TOKEN_ADMIN] = "read admin",
        [TOKEN_WRITE | TOKEN_ADMIN] = "write admin",
        [TOKEN_READ | TOKEN_WRITE | TOKEN_ADMIN] = "read write admin",
        [TOKEN_BACKUP] = "backup",
        [TOKEN_PEER] = "peer",
        [TOKEN_METRICS] = "metrics",
    };
    const char *text = texts[scopes & TOKEN_SCOPES_ALL];
    return text != NULL ? text : "";
}

struct access token_access(const struct token *token)
{
    struct access access = {.scopes = TOKEN_SCOPES_ALL};
    if (token == NULL)
        return access;
    access.scopes = token->scopes;
    access.prefix = token->prefix;
    access.expires_at_ms = token->expires_at_ms;
    access.is_anonymous = token->is_anonymous;
    memcpy(access.name, token->name, sizeof access.name);
    return access;
}

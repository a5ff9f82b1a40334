/*
 * The body is hashed incrementally as it arrives, because hashing a large body at once would block
 * the event loop. Unknown algorithms are ignored (RFC 9530).
 */
#include "service/message/body_digest.h"

#include <gnutls/crypto.h>
#include <stdlib.h>
#include <string.h>

#include "json/base64.h"

#define DIGEST_BYTES_MAX 64u

enum { KIND_MD5, KIND_SHA256, KIND_SHA512, KIND_COUNT };
static const struct {
    const char *name; /* the algorithm's name in header fields */
    gnutls_digest_algorithm_t algorithm;
    size_t size;
} kinds[KIND_COUNT] = {
    [KIND_MD5] = {"md5", GNUTLS_DIG_MD5, 16},
    [KIND_SHA256] = {"sha-256", GNUTLS_DIG_SHA256, 32},
    [KIND_SHA512] = {"sha-512", GNUTLS_DIG_SHA512, 64},
};

struct body_digest {
    struct {
        gnutls_hash_hd_t hash; /* NULL: no field has a digest of this kind */
        const char *field;     /* static: name of the field with the digest */
        uint8_t expected[DIGEST_BYTES_MAX];
    } by_kind[KIND_COUNT];
};

void body_digest_free(struct body_digest *digest)
{
    if (digest == NULL)
        return;
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        if (digest->by_kind[kind].hash != NULL)
            gnutls_hash_deinit(digest->by_kind[kind].hash, NULL);
    }
    free(digest);
}

/* Records the base64 `text` as the digest that the body must have, and sets up the hash for its
 * algorithm, `kind`. `field` names the header field, for error messages. */
static enum varve_status expect_digest(struct body_digest *digest, size_t kind, const char *field,
                                       struct varve_slice text, struct problem *ret_problem)
{
    struct buf bytes = {0};
    enum varve_status status = base64_decode(text, &bytes);
    if (status == VARVE_NO_MEMORY)
        return problem_set_status(ret_problem, status);

    bool is_valid = status == VARVE_OK && bytes.size == kinds[kind].size;
    /* A hash exists already if an earlier field has given a digest of the same kind. */
    bool conflicts = is_valid && digest->by_kind[kind].hash != NULL &&
                     memcmp(digest->by_kind[kind].expected, bytes.data, bytes.size) != 0;
    if (is_valid)
        memcpy(digest->by_kind[kind].expected, bytes.data, bytes.size);
    buf_deinit(&bytes);

    if (!is_valid)
        return problem_set(ret_problem, PROBLEM_INVALID_REQUEST,
                           "%s: the %s digest is not %zu bytes in base64", field, kinds[kind].name,
                           kinds[kind].size);
    if (conflicts)
        return problem_set(ret_problem, PROBLEM_DIGEST_MISMATCH,
                           "%s: the digest conflicts with another digest header", field);

    digest->by_kind[kind].field = field;
    if (digest->by_kind[kind].hash == NULL &&
        gnutls_hash_init(&digest->by_kind[kind].hash, kinds[kind].algorithm) != 0) {
        digest->by_kind[kind].hash = NULL;
        return problem_set(ret_problem, PROBLEM_UNSUPPORTED_HEADER,
                           "%s: this server cannot check %s; send another digest", field,
                           kinds[kind].name);
    }
    return VARVE_OK;
}

/* Calls expect_digest for each element of a list such as "sha-256=:BASE64:, md5=:BASE64:". Skips
 * elements that have no value or an unknown algorithm. */
static enum varve_status expect_digest_list(struct body_digest *digest, const char *field,
                                            struct varve_slice list, struct problem *ret_problem)
{
    struct varve_slice part = {0}, name = {0}, text = {0};
    while (slice_take_part(&list, ',', &part)) {
        if (!slice_take_part(&part, '=', &name) || !slice_take_part(&part, ';', &text))
            continue;
        /* RFC 9530 puts colons around the value; the older field Digest does not. */
        if (text.size >= 2 && text.data[0] == ':' && text.data[text.size - 1] == ':')
            text = varve_slice_of(text.data + 1, text.size - 2);
        for (size_t kind = 0; kind < KIND_COUNT; kind++) {
            if (slice_is_any_case(name, kinds[kind].name))
                RETURN_UNLESS_OK(expect_digest(digest, kind, field, text, ret_problem));
        }
    }
    return VARVE_OK;
}

/* Records the digests of all header fields that can carry one. */
static enum varve_status expect_all_digests(struct body_digest *digest, const struct fields *fields,
                                            struct problem *ret_problem)
{
    static const struct {
        enum field field;
        const char *name;
    } lists[] = {{FIELD_CONTENT_DIGEST, "Content-Digest"},
                 {FIELD_REPR_DIGEST, "Repr-Digest"},
                 {FIELD_DIGEST, "Digest"}};
    const struct header *md5 = fields_find(fields, FIELD_CONTENT_MD5);
    if (md5 != NULL)
        RETURN_UNLESS_OK(
            expect_digest(digest, KIND_MD5, "Content-MD5", slice_trim(md5->value), ret_problem));

    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (const struct header *list = fields_find(fields, lists[i].field); list != NULL;
             list = fields_next(fields, lists[i].field, list))
            RETURN_UNLESS_OK(expect_digest_list(digest, lists[i].name, list->value, ret_problem));
    }
    return VARVE_OK;
}

enum varve_status body_digest_new(const struct fields *fields, struct body_digest **ret_digest,
                                  struct problem *ret_problem)
{
    *ret_digest = NULL;
    if ((fields->set & (FIELD_BIT(FIELD_CONTENT_MD5) | FIELD_BIT(FIELD_CONTENT_DIGEST) |
                        FIELD_BIT(FIELD_REPR_DIGEST) | FIELD_BIT(FIELD_DIGEST))) == 0)
        return VARVE_OK;
    struct body_digest *digest = calloc(1, sizeof *digest);
    if (digest == NULL)
        return problem_set_status(ret_problem, status_raise(VARVE_NO_MEMORY));
    enum varve_status status = expect_all_digests(digest, fields, ret_problem);
    if (status == VARVE_OK)
        *ret_digest = digest;
    else
        body_digest_free(digest);
    return status;
}

void body_digest_add(struct body_digest *digest, struct varve_slice part)
{
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        if (digest->by_kind[kind].hash != NULL)
            gnutls_hash(digest->by_kind[kind].hash, part.data, part.size);
    }
}

enum varve_status body_digest_check(struct body_digest *digest, struct problem *ret_problem)
{
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        uint8_t found[DIGEST_BYTES_MAX];
        if (digest->by_kind[kind].hash == NULL)
            continue;
        gnutls_hash_output(digest->by_kind[kind].hash, found);
        if (memcmp(found, digest->by_kind[kind].expected, kinds[kind].size) != 0)
            return problem_set(ret_problem, PROBLEM_DIGEST_MISMATCH,
                               "%s does not match the body; nothing was done",
                               digest->by_kind[kind].field);
    }
    return VARVE_OK;
}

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

static const struct {
    const char *name; /* the algorithm's name in header fields */
    gnutls_digest_algorithm_t algorithm;
    size_t size;
} kinds[] = {
    {"md5", GNUTLS_DIG_MD5, 16},
    {"sha-256", GNUTLS_DIG_SHA256, 32},
    {"sha-512", GNUTLS_DIG_SHA512, 64},
};
#define KIND_COUNT ARRAY_COUNT(kinds)

struct body_digest {
    struct {
        gnutls_hash_hd_t hash; /* NULL: no field has a digest of this kind */
        const char *field;     /* static: name of the field with the digest */
        uint8_t expected[DIGEST_BYTES_MAX];
    } of[KIND_COUNT];
};

void body_digest_free(struct body_digest *digest)
{
    if (digest == NULL)
        return;
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        if (digest->of[kind].hash != NULL)
            gnutls_hash_deinit(digest->of[kind].hash, NULL);
    }
    free(digest);
}

static enum varve_status expect(struct body_digest *digest, size_t kind, const char *field,
                                struct varve_slice text, struct problem *ret_problem)
{
    struct buf bytes = {0};
    enum varve_status status = base64_decode(text, &bytes);
    if (status == VARVE_NO_MEMORY)
        return problem_set_status(ret_problem, status);
    bool fits = status == VARVE_OK && bytes.size == kinds[kind].size;
    bool differs = fits && digest->of[kind].hash != NULL &&
                   memcmp(digest->of[kind].expected, bytes.data, bytes.size) != 0;
    if (fits)
        memcpy(digest->of[kind].expected, bytes.data, bytes.size);
    buf_deinit(&bytes);
    if (!fits)
        return problem_set(ret_problem, PROBLEM_INVALID_REQUEST,
                           "%s: the %s digest is not %zu bytes in base64", field, kinds[kind].name,
                           kinds[kind].size);
    if (differs)
        return problem_set(ret_problem, PROBLEM_DIGEST_MISMATCH,
                           "%s: the digest conflicts with another digest header", field);
    digest->of[kind].field = field;
    if (digest->of[kind].hash == NULL &&
        gnutls_hash_init(&digest->of[kind].hash, kinds[kind].algorithm) != 0) {
        digest->of[kind].hash = NULL;
        return problem_set(ret_problem, PROBLEM_UNSUPPORTED_HEADER,
                           "%s: this server cannot check %s; send another digest", field,
                           kinds[kind].name);
    }
    return VARVE_OK;
}

/* Parses "sha-256=:BASE64:, …", also without the colons. */
static enum varve_status expect_list(struct body_digest *digest, const char *field,
                                     struct varve_slice list, struct problem *ret_problem)
{
    struct varve_slice part = {0}, name = {0}, text = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && slice_take_part(&list, ',', &part)) {
        if (!slice_take_part(&part, '=', &name) || !slice_take_part(&part, ';', &text))
            continue;
        if (text.size >= 2 && text.data[0] == ':' && text.data[text.size - 1] == ':')
            text = varve_slice_of(text.data + 1, text.size - 2);
        for (size_t kind = 0; status == VARVE_OK && kind < KIND_COUNT; kind++) {
            if (header_value_is(name, kinds[kind].name))
                status = expect(digest, kind, field, text, ret_problem);
        }
    }
    return status;
}

static enum varve_status read_fields(struct body_digest *digest, const struct fields *fields,
                                     struct problem *ret_problem)
{
    static const struct {
        enum field field;
        const char *name;
    } lists[] = {{FIELD_CONTENT_DIGEST, "Content-Digest"},
                 {FIELD_REPR_DIGEST, "Repr-Digest"},
                 {FIELD_DIGEST, "Digest"}};
    const struct header *md5 = fields_find(fields, FIELD_CONTENT_MD5);
    enum varve_status status = VARVE_OK;
    if (md5 != NULL)
        status = expect(digest, 0, "Content-MD5", slice_trim(md5->value), ret_problem);
    for (size_t i = 0; i < ARRAY_COUNT(lists); i++) {
        for (const struct header *list = fields_find(fields, lists[i].field);
             status == VARVE_OK && list != NULL; list = fields_next(fields, lists[i].field, list))
            status = expect_list(digest, lists[i].name, list->value, ret_problem);
    }
    return status;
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
    enum varve_status status = read_fields(digest, fields, ret_problem);
    if (status == VARVE_OK)
        *ret_digest = digest;
    else
        body_digest_free(digest);
    return status;
}

void body_digest_add(struct body_digest *digest, struct varve_slice part)
{
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        if (digest->of[kind].hash != NULL)
            gnutls_hash(digest->of[kind].hash, part.data, part.size);
    }
}

enum varve_status body_digest_check(struct body_digest *digest, struct problem *ret_problem)
{
    for (size_t kind = 0; kind < KIND_COUNT; kind++) {
        uint8_t found[DIGEST_BYTES_MAX];
        if (digest->of[kind].hash == NULL)
            continue;
        gnutls_hash_output(digest->of[kind].hash, found);
        if (memcmp(found, digest->of[kind].expected, kinds[kind].size) != 0)
            return problem_set(ret_problem, PROBLEM_DIGEST_MISMATCH,
                               "%s does not match the body; nothing was done",
                               digest->of[kind].field);
    }
    return VARVE_OK;
}

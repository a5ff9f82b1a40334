/* Cursors survive a round trip, and modified cursors are rejected. */
#include "service/scan/range_query.h"

#include <varve/options.h>

#include "service/config/limits.h"
#include "support.h"

static const char alphabet[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

static void ck_round_trip(const struct cursor *cursor)
{
    struct buf text = {0}, storage = {0};
    struct cursor back = {0};
    ck_ok(cursor_encode(cursor, &text));
    ck_assert_uint_le(text.size, CURSOR_TEXT_BYTES_MAX);
    for (size_t i = 0; i < text.size; i++)
        ck_assert_ptr_nonnull(memchr(alphabet, text.data[i], sizeof alphabet - 1));
    ck_ok(buf_append(&storage, "old", 3));
    ck_ok(cursor_decode(buf_slice(&text), &storage, &back));
    ck_assert_int_eq(back.reverse, cursor->reverse);
    ck_bytes(back.last_key, cursor->last_key);
    ck_bytes(back.ahead, cursor->ahead);
    ck_assert_uint_eq(back.behind_hash, cursor->behind_hash);
    buf_deinit(&text);
    buf_deinit(&storage);
}

TEST(cursor_survives_a_round_trip_in_both_directions_with_any_byte)
{
    for (int reverse = 0; reverse < 2; reverse++) {
        struct cursor cursor = {.reverse = reverse, .last_key = L("a")};
        ck_round_trip(&cursor);

        cursor.ahead = L("\0\xff");
        cursor.behind_hash = cursor_bound_hash(L("x"));
        ck_round_trip(&cursor);

        for (int c = 0; c < 256; c++) {
            uint8_t byte = (uint8_t)c;
            cursor.last_key = cursor.ahead = varve_slice_of(&byte, 1);
            ck_round_trip(&cursor);
        }
    }
}

TEST(hash_tells_no_bound_from_the_bound_nul)
{
    ck_assert_uint_ne(cursor_bound_hash(L("")), cursor_bound_hash(L("\0")));
}

TEST(longest_cursor_survives_a_round_trip_and_fits_into_a_request_target)
{
    uint8_t key[VARVE_KEY_BYTES_MAX];
    memset(key, 0xff, sizeof key);
    struct cursor cursor = {.epoch = 1,
                            .last_key = varve_slice_of(key, VARVE_KEY_BYTES_MAX),
                            .ahead = varve_slice_of(key, VARVE_KEY_BYTES_MAX),
                            .behind_hash = UINT64_MAX};
    struct buf text = {0};

    ck_round_trip(&cursor);
    ck_ok(cursor_encode(&cursor, &text));

    ck_assert_uint_eq(text.size, CURSOR_TEXT_BYTES_MAX);
    ck_assert_uint_lt(text.size, LIMIT_TARGET_BYTES);
    buf_deinit(&text);
}

TEST(cursor_with_an_overlong_or_empty_key_is_refused_despite_its_checksum)
{
    uint8_t key[VARVE_KEY_BYTES_MAX + 1];
    memset(key, 0xff, sizeof key);
    struct buf text = {0}, storage = {0};
    struct cursor back = {0};
    const struct cursor bad[] = {
        {.last_key = varve_slice_of(key, sizeof key)},
        {.last_key = L("a"), .ahead = varve_slice_of(key, sizeof key)},
        {.last_key = L("")},
    };

    for (size_t i = 0; i < COUNT_OF(bad); i++) {
        buf_clear(&text);
        ck_ok(cursor_encode(&bad[i], &text));
        ck_status(cursor_decode(buf_slice(&text), &storage, &back), VARVE_INVALID);
    }
    buf_deinit(&text);
    buf_deinit(&storage);
}

/* Replaces each character of a cursor with each of the 255 other byte values. The key length varies
 * to cover all base64 endings. */
TEST(cursor_with_any_character_changed_is_refused)
{
    struct cursor back = {0};
    struct buf text = {0}, storage = {0};
    for (size_t size = 1; size <= 4; size++) {
        struct cursor cursor = {.reverse = size % 2 == 0, /* covers both directions */
                                .last_key = varve_slice_of("user", size),
                                .ahead = L("user0"),
                                .behind_hash = 42};
        buf_clear(&text);
        ck_ok(cursor_encode(&cursor, &text));

        for (size_t at = 0; at < text.size; at++) {
            uint8_t old = text.data[at];
            for (int c = 0; c < 256; c++) {
                text.data[at] = (uint8_t)c;
                if (c != old && cursor_decode(buf_slice(&text), &storage, &back) != VARVE_INVALID)
                    ck_abort_msg("%c for %c at %zu is accepted", c, old, at);
            }
            text.data[at] = old;
        }

        /* The restored text is valid, so it was the changes that were refused. */
        ck_ok(cursor_decode(buf_slice(&text), &storage, &back));
    }
    buf_deinit(&text);
    buf_deinit(&storage);
}

TEST(truncated_or_extended_cursor_is_refused)
{
    struct buf text = {0}, storage = {0};
    struct cursor back = {0};

    /* The key length varies to cover all base64 endings. */
    for (size_t size = 1; size <= 4; size++) {
        struct cursor cursor = {.last_key = varve_slice_of("abcd", size)};
        buf_clear(&text);
        ck_ok(cursor_encode(&cursor, &text));

        for (size_t length = 0; length < text.size; length++)
            ck_status(cursor_decode(varve_slice_of(text.data, length), &storage, &back),
                      VARVE_INVALID);

        static const char *const tails[] = {"A", "AA", "AAA", "AAAA", "=", "==", " ", "\n", "."};
        for (size_t i = 0; i < COUNT_OF(tails); i++) {
            size_t before = text.size;
            ck_ok(buf_append(&text, tails[i], strlen(tails[i])));
            ck_status(cursor_decode(buf_slice(&text), &storage, &back), VARVE_INVALID);
            text.size = before;
        }
        ck_ok(cursor_decode(buf_slice(&text), &storage, &back)); /* the original is valid */
    }

    /* These are valid base64url, but far too short for a cursor. */
    ck_status(cursor_decode(L("AAAA"), &storage, &back), VARVE_INVALID);
    ck_status(cursor_decode(L("AAAAAA"), &storage, &back), VARVE_INVALID);
    buf_deinit(&text);
    buf_deinit(&storage);
}

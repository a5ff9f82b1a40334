/* Tests varve-bench's keys, including store sizes that are too large for smoke.py. */
#include <regex.h>
#include <string.h>

#include "base/minmax.h"
#include "key_format.h"
#include "os/utc.h"
#include "suite.h"

#define TIMESTAMP_BYTES (sizeof "2027-01-09T18:41:50.123Z" - 1)

struct key {
    char text[SHAPED_KEY_BYTES_MAX + 1];
};

static struct key key_of(const struct key_format *format, uint64_t number)
{
    struct key key = {};
    const size_t size = key_format_write(format, number, (uint8_t *)key.text);
    ck_assert_uint_le(size, format->bytes_max);
    return key;
}

static uint64_t timestamp_ms(const struct key *key)
{
    uint64_t ms = 0;
    ck_assert(utc_parse(varve_slice_str(key->text + strlen(key->text) - TIMESTAMP_BYTES), &ms));
    return ms;
}

static const struct shape {
    const char *name;
    enum key_shape shape;
    const char *pattern;
} shapes[] = {
    {"path", KEY_SHAPE_PATH, "^tenants/[0-9]{4}/users/[0-9]{8}/orders/00[01][0-9]$"},
    {"uuid", KEY_SHAPE_UUID,
     "^(cart|order|session|user/profile|visit)/"
     "[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$"},
    {"time", KEY_SHAPE_TIME,
     "^device/(0|[1-9][0-9]*)/2027-01-(09|[12][0-9]|3[01])"
     "T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]\\.[0-9]{3}Z$"},
};

/* Includes sizes that don't divide evenly among families or devices. */
static const uint64_t store_sizes[] = {1, 3, 250, 2001, 100000, 1234567, SHAPED_KEY_NUM_MAX};

/* Checks the key for `number`, which is above 0, and its order relative to the previous key. */
static void check_key(const struct key_format *format, const regex_t *pattern, uint64_t number)
{
    const struct key previous = key_of(format, number - 1), key = key_of(format, number);
    ck_assert_msg(regexec(pattern, key.text, 0, NULL, 0) == 0, "malformed key %s", key.text);

    /* Comparing only the common length also shows that neither key is a prefix of the other. */
    const size_t common = min_u64(strlen(previous.text), strlen(key.text));
    ck_assert_msg(memcmp(previous.text, key.text, common) < 0, "%s, %s", previous.text, key.text);

    uint64_t parsed = 0;
    ck_assert_msg(key_format_read_exact(format, varve_slice_str(key.text), &parsed), "%s",
                  key.text);
    ck_assert_uint_eq(parsed, number);
}

TEST_EACH(keys_are_well_formed_ascend_and_parse_back, row, shapes)
{
    regex_t pattern;
    ck_assert_int_eq(regcomp(&pattern, row->pattern, REG_EXTENDED | REG_NOSUB), 0);

    for (size_t i = 0; i < COUNT_OF(store_sizes); i++) {
        const uint64_t num = store_sizes[i];
        const struct key_format format = key_format_shaped(row->shape, num);

        /* The first keys, the first inserts, and a sample up to the last possible key. */
        for (uint64_t offset = 0; offset < 300; offset++) {
            check_key(&format, &pattern, 1 + offset);
            check_key(&format, &pattern, num + offset);
            check_key(&format, &pattern, (format.number_limit - 1) / (1 + offset));
        }

        /* The boundaries between families or devices, past the 1,000 devices with short IDs. */
        for (uint64_t group = 1; group <= 1010; group++) {
            const uint64_t first = group * format.group_keys;
            if (first > 0 && first < format.number_limit)
                check_key(&format, &pattern, first);
        }
    }
    regfree(&pattern);
}

TEST_EACH(exact_read_notices_any_changed_byte, row, shapes)
{
    const uint64_t num = 100000, number = 12345;
    const struct key_format format = key_format_shaped(row->shape, num);
    const struct key key = key_of(&format, number);

    /* A change may produce another valid key, but it must never pass for the original. */
    for (size_t i = 0; i < strlen(key.text); i++) {
        struct key changed = key;
        changed.text[i] ^= 1;
        uint64_t parsed = 0;
        const bool is_changed_valid =
            key_format_read_exact(&format, varve_slice_str(changed.text), &parsed);
        ck_assert_msg(!is_changed_valid || parsed != number, "%s passes", changed.text);
        ck_assert(!key_format_read_exact(&format, varve_slice_of(key.text, i), &parsed));
    }
}

TEST(path_key_names_tenant_user_and_order)
{
    const struct key_format format = key_format_shaped(KEY_SHAPE_PATH, 1000000);
    const uint64_t user = 12345, orders_per_user = 20, order = 7;

    const struct key key = key_of(&format, user * orders_per_user + order);

    ck_assert_str_eq(key.text, "tenants/0012/users/00012345/orders/0007");
}

TEST(uuids_span_the_range_of_each_family)
{
    static const char *const firsts[] = {"cart/00", "order/00", "session/00", "user/profile/00"};
    static const char *const lasts[] = {"cart/ff", "order/ff", "session/ff", "user/profile/ff"};
    const uint64_t members = 1000;
    const struct key_format format = key_format_shaped(KEY_SHAPE_UUID, COUNT_OF(firsts) * members);

    for (size_t family = 0; family < COUNT_OF(firsts); family++) {
        const struct key first = key_of(&format, family * members);
        const struct key last = key_of(&format, (family + 1) * members - 1);

        ck_assert_mem_eq(first.text, firsts[family], strlen(firsts[family]));
        ck_assert_mem_eq(last.text, lasts[family], strlen(lasts[family]));
    }
}

TEST(decimal_key_starts_with_its_family_letter)
{
    const struct key_format plain = key_format_decimal(100, /* key_bytes */ 6, /* families */ 0);
    const struct key_format lettered = key_format_decimal(100, /* key_bytes */ 6, /* families */ 4);

    const struct key plain_key = key_of(&plain, 57), lettered_key = key_of(&lettered, 57);

    ck_assert_str_eq(plain_key.text, "000057");
    ck_assert_str_eq(lettered_key.text, "c00057"); /* the third family is 50 to 74 */
    uint64_t parsed = 0;
    ck_assert(key_format_read_exact(&lettered, varve_slice_str("c00057"), &parsed));
    ck_assert_uint_eq(parsed, 57);
    ck_assert(!key_format_read_exact(&lettered, varve_slice_str("b00057"), &parsed));
}

static const struct load {
    const char *name;
    uint64_t num;
} loads[] = {
    {"one key", 1},
    {"one device", 70},
    {"equal devices", 2000},
    {"last device has fewer reports", 2345},
};

TEST_EACH(time_order_visits_each_key_once_by_timestamp, row, loads)
{
    const struct key_format format = key_format_shaped(KEY_SHAPE_TIME, row->num);
    uint64_t previous_ms = 0;

    /* If the timestamps strictly ascend, no key repeats, so these num keys are all the keys. */
    for (uint64_t place = 0; place < row->num; place++) {
        const uint64_t number = key_format_in_time_order(&format, place);
        ck_assert_uint_lt(number, row->num);

        const struct key key = key_of(&format, number);
        const uint64_t ms = timestamp_ms(&key);
        ck_assert_uint_gt(ms, previous_ms);
        previous_ms = ms;
    }
}

/*
 * Writing and parsing keys is part of every measured operation, so nothing here calls printf or
 * looks a key up in a large table. Instead, each key is computed from its number, and the parts
 * that should look random come from the number's hash.
 */
#include "key_format.h"

#include <assert.h>
#include <string.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/text/hex.h"

#define LENGTH_OF(literal) (sizeof(literal) - 1)

/* Each put_ function writes at `at` and returns the position after its output. */

static inline uint8_t *put_text(uint8_t *at, const char *text)
{
    return mempcpy(at, text, strlen(text));
}

/* Writes the lowest `digits` decimal digits of `number`. */
static inline uint8_t *put_decimal(uint8_t *at, uint32_t number, size_t digits)
{
    for (size_t i = digits; i-- > 0; number /= 10)
        at[i] = (uint8_t)('0' + number % 10);
    return at + digits;
}

/* Writes the lowest `digits` hexadecimal digits of `number`. */
static inline uint8_t *put_hex(uint8_t *at, uint64_t number, size_t digits)
{
    for (size_t i = digits; i-- > 0; number >>= 4)
        at[i] = (uint8_t)hex_digit(number);
    return at + digits;
}

/* Parses decimal digits. Other characters yield an arbitrary number. */
static inline uint64_t get_decimal(const uint8_t *at, size_t digits)
{
    uint64_t number = 0;
    for (size_t i = 0; i < digits; i++)
        number = number * 10 + (at[i] & 0xfu);
    return number;
}

/* Parses hexadecimal digits. Other characters yield an arbitrary number. Unlike hex_digit_value, it
 * has no branch to mispredict: only letters have bit 6, and their lowest four bits start at 1. */
static inline uint64_t get_hex(const uint8_t *at, size_t digits)
{
    uint64_t number = 0;
    for (size_t i = 0; i < digits; i++)
        number = number << 4 | ((at[i] & 0xfu) + 9u * (at[i] >> 6));
    return number;
}

/* Returns a number below `limit` that looks random but depends only on `number`. */
static inline uint64_t jitter(uint64_t number, uint64_t limit)
{
    return (uint64_t)((unsigned __int128)hash_mix(number + 1) * limit >> 64);
}

/* Decimal keys. */

#define DECIMAL_NUMBER_LIMIT UINT64_C(1000000000000000000) /* one more digit can't overflow */

static uint8_t family_letter(const struct key_format *format, uint64_t number)
{
    return (uint8_t)('a' + min_u64(number / format->group_keys, 'z' - 'a'));
}

static uint8_t *put_decimal_key(const struct key_format *format, uint64_t number, uint8_t *key)
{
    size_t at = format->bytes_max;
    uint64_t rest = number;
    do {
        key[--at] = (uint8_t)('0' + rest % 10);
        rest /= 10;
    } while (rest != 0 && at > 0);
    memset(key, '0', at);
    if (format->group_keys != 0)
        key[0] = family_letter(format, number);
    return key + format->bytes_max;
}

static bool read_decimal_key(const struct key_format *format, struct varve_slice key,
                             uint64_t *ret_number)
{
    if (key.size != format->bytes_max)
        return false;
    uint64_t number = 0;
    for (size_t i = format->group_keys != 0; i < key.size; i++) {
        if (key.data[i] < '0' || key.data[i] > '9' || number >= DECIMAL_NUMBER_LIMIT)
            return false;
        number = number * 10 + (uint64_t)(key.data[i] - '0');
    }
    *ret_number = number;
    return format->group_keys == 0 || key.data[0] == family_letter(format, number);
}

struct key_format key_format_decimal(uint64_t num, size_t key_bytes, uint64_t families)
{
    return (struct key_format){
        .shape = KEY_SHAPE_DECIMAL,
        .bytes_max = key_bytes,
        .number_limit = DECIMAL_NUMBER_LIMIT,
        .group_keys = families != 0 ? (num - 1) / families + 1 : 0,
    };
}

/* Path keys. User IDs are unique across tenants, and the last tenant takes all remaining users. */

#define ORDERS_PER_USER 20u
#define USERS_PER_TENANT 1000u
#define LAST_TENANT 9999u

static uint8_t *put_path_key(uint64_t number, uint8_t *at)
{
    const uint32_t user = (uint32_t)(number / ORDERS_PER_USER);
    const uint32_t tenant = (uint32_t)min_u64(user / USERS_PER_TENANT, LAST_TENANT);
    at = put_decimal(put_text(at, "tenants/"), tenant, 4);
    at = put_decimal(put_text(at, "/users/"), user, 8);
    return put_decimal(put_text(at, "/orders/"), (uint32_t)(number % ORDERS_PER_USER), 4);
}

static bool read_path_key(struct varve_slice key, uint64_t *ret_number)
{
    if (key.size != LENGTH_OF("tenants/0012/users/00012345/orders/0007"))
        return false;
    const uint64_t user = get_decimal(key.data + LENGTH_OF("tenants/0012/users/"), 8);
    *ret_number = user * ORDERS_PER_USER + get_decimal(key.data + key.size - 4, 4);
    return true;
}

/*
 * UUID keys. The first 48 bits of a UUID are divided into one stride for each member of a family.
 * Each member lies somewhere in its own stride, so the UUIDs look random but ascend.
 *
 * The first num keys fill four families. Later keys must sort after them, so they go to a fifth.
 */

#define UUID_BYTES LENGTH_OF("3f2b8c1e-7a4d-4e09-9b1c-5d6e7f8a9b0c")
#define UUID_ORDERED_RANGE (UINT64_C(1) << 48)
#define UUID_LOADED_FAMILIES 4u

/* In ascending order, each with a different first letter. */
static const char *const uuid_families[UUID_LOADED_FAMILIES + 1] = {
    "cart/", "order/", "session/", "user/profile/", "visit/",
};
static_assert(LENGTH_OF("user/profile/") + UUID_BYTES <= SHAPED_KEY_BYTES_MAX);

static uint64_t uuid_stride(const struct key_format *format, uint64_t family)
{
    return family < UUID_LOADED_FAMILIES ? format->uuid_stride
                                         : UUID_ORDERED_RANGE / SHAPED_KEY_NUMBER_LIMIT;
}

static uint8_t *put_uuid_key(const struct key_format *format, uint64_t number, uint8_t *at)
{
    const uint64_t family = min_u64(number / format->group_keys, UUID_LOADED_FAMILIES);
    const uint64_t stride = uuid_stride(format, family);
    const uint64_t ordered =
        (number - family * format->group_keys) * stride + jitter(number, stride);
    const uint64_t tail = hash_mix(~number), middle = hash_mix(tail);
    at = put_hex(put_text(at, uuid_families[family]), ordered >> 16, 8);
    at = put_hex(put_text(at, "-"), ordered, 4);
    at = put_hex(put_text(at, "-4"), middle, 3);               /* version 4 */
    at = put_hex(put_text(at, "-"), 0x8000 | middle >> 50, 4); /* the variant of RFC 9562 */
    return put_hex(put_text(at, "-"), tail, 12);
}

static bool read_uuid_key(const struct key_format *format, struct varve_slice key,
                          uint64_t *ret_number)
{
    if (key.size <= UUID_BYTES)
        return false;
    uint64_t family = 0;
    while (family < UUID_LOADED_FAMILIES && key.data[0] != (uint8_t)uuid_families[family][0])
        family++;
    const uint8_t *uuid = key.data + key.size - UUID_BYTES;
    const uint64_t ordered = get_hex(uuid, 8) << 16 | get_hex(uuid + LENGTH_OF("3f2b8c1e-"), 4);
    *ret_number = family * format->group_keys + ordered / uuid_stride(format, family);
    return true;
}

/*
 * Time keys. Each device reports once per period, at a random moment in its own slot of the period.
 * Slots are scattered over the devices, so consecutive reports are far apart in the key space.
 *
 * Below, `device` is a device's position in key order. That differs from its ID, because IDs have
 * no leading zeros: 0, 1, 10, 100, 101, ..., 109, 11, 110, ..., 999. Any further devices have long
 * IDs that start with 999, so that they sort last.
 */

#define SHORT_IDS 1000u
#define IDS_PER_FIRST_DIGIT 111u /* 1, 10 to 19, and 100 to 199 */
#define IDS_PER_SECOND_DIGIT 11u /* 17, and 170 to 179 */
#define LONG_ID_PREFIX "999"
#define LONG_ID_DIGITS 10u

#define SECOND_MS 1000u
#define MINUTE_MS (60 * SECOND_MS)
#define HOUR_MS (60 * MINUTE_MS)
#define DAY_MS (24 * HOUR_MS)
#define PERIOD_MS (10 * SECOND_MS)
#define TIMESTAMP_BYTES LENGTH_OF("2027-01-09T18:41:50.123Z")
#define FIRST_DAY 9u
#define FIRST_MS (18 * HOUR_MS) /* since the start of the first day */

#define REPORTS_MIN 100u /* so that short scans of a small store mostly stay within a device */
#define REPORTS_MAX ((31 - FIRST_DAY) * DAY_MS / PERIOD_MS) /* so that the month never changes */
#define SLOT_SCATTER UINT64_C(2654435761) /* a prime, so multiplying by it permutes the slots */

static uint8_t *put_device_id(uint8_t *at, uint32_t device)
{
    if (device >= SHORT_IDS)
        return put_decimal(put_text(at, LONG_ID_PREFIX), device, LONG_ID_DIGITS);
    if (device == 0)
        return put_text(at, "0");
    at = put_decimal(at, 1 + (device - 1) / IDS_PER_FIRST_DIGIT, 1);
    uint32_t rest = (device - 1) % IDS_PER_FIRST_DIGIT;
    if (rest == 0)
        return at;
    at = put_decimal(at, (rest - 1) / IDS_PER_SECOND_DIGIT, 1);
    rest = (rest - 1) % IDS_PER_SECOND_DIGIT;
    return rest == 0 ? at : put_decimal(at, rest - 1, 1);
}

/* Converts an ID of at least one digit to the device's position in key order. */
static uint64_t get_device(const uint8_t *id, size_t digits)
{
    if (digits >= LONG_ID_DIGITS)
        return get_decimal(id + digits - LONG_ID_DIGITS, LONG_ID_DIGITS);
    if (id[0] == '0')
        return 0;
    uint64_t device = 1 + (get_decimal(id, 1) - 1) * IDS_PER_FIRST_DIGIT;
    if (digits > 1)
        device += 1 + get_decimal(id + 1, 1) * IDS_PER_SECOND_DIGIT;
    if (digits > 2)
        device += 1 + get_decimal(id + 2, 1);
    return device;
}

static uint8_t *put_time_key(const struct key_format *format, uint64_t number, uint8_t *at)
{
    const uint64_t device = number / format->group_keys, report = number % format->group_keys;
    const uint64_t devices = format->time.devices, slot_ms = format->time.slot_ms;
    const uint64_t slot = device < devices ? device * format->time.slot_inverse % devices : devices;
    const uint32_t ms =
        (uint32_t)(FIRST_MS + report * PERIOD_MS + slot * slot_ms + jitter(number, slot_ms));
    at = put_device_id(put_text(at, "device/"), (uint32_t)device);
    at = put_decimal(put_text(at, "/2027-01-"), FIRST_DAY + ms / DAY_MS, 2);
    at = put_decimal(put_text(at, "T"), ms % DAY_MS / HOUR_MS, 2);
    at = put_decimal(put_text(at, ":"), ms % HOUR_MS / MINUTE_MS, 2);
    at = put_decimal(put_text(at, ":"), ms % MINUTE_MS / SECOND_MS, 2);
    at = put_decimal(put_text(at, "."), ms % SECOND_MS, 3);
    return put_text(at, "Z");
}

static bool read_time_key(const struct key_format *format, struct varve_slice key,
                          uint64_t *ret_number)
{
    const size_t fixed_bytes = LENGTH_OF("device/") + LENGTH_OF("/") + TIMESTAMP_BYTES;
    if (key.size <= fixed_bytes)
        return false;
    const uint64_t device = get_device(key.data + LENGTH_OF("device/"), key.size - fixed_bytes);
    const uint8_t *time = key.data + key.size - TIMESTAMP_BYTES;
    const uint64_t ms = (get_decimal(time + LENGTH_OF("2027-01-"), 2) - FIRST_DAY) * DAY_MS +
                        get_decimal(time + LENGTH_OF("2027-01-09T"), 2) * HOUR_MS +
                        get_decimal(time + LENGTH_OF("2027-01-09T18:"), 2) * MINUTE_MS +
                        get_decimal(time + LENGTH_OF("2027-01-09T18:41:"), 2) * SECOND_MS;
    *ret_number = device * format->group_keys + (ms - FIRST_MS) / PERIOD_MS;
    return true;
}

static void lay_out_time_keys(struct key_format *format, uint64_t num)
{
    const uint64_t reports = max_u64((num - 1) / SHORT_IDS + 1, REPORTS_MIN);
    format->group_keys = min_u64(min_u64(reports, REPORTS_MAX), num);
    const uint64_t devices = num / format->group_keys;
    format->time.devices = devices;
    format->time.extra_keys = num % format->group_keys;
    format->time.slot_ms = PERIOD_MS / (devices + 1); /* all later devices share one more slot */

    /* There are at most a few thousand devices, so a search finds the modular inverse quickly. */
    while (format->time.slot_inverse * SLOT_SCATTER % devices != 1 % devices)
        format->time.slot_inverse++;
}

uint64_t key_format_in_time_order(const struct key_format *format, uint64_t place)
{
    /* The first periods include a report from the extra device, in the last slot. */
    const uint64_t devices = format->time.devices, extra_keys = format->time.extra_keys;
    const bool has_extra_slot = place < extra_keys * (devices + 1);
    const uint64_t slots = has_extra_slot ? devices + 1 : devices;
    if (!has_extra_slot)
        place -= extra_keys;

    const uint64_t report = place / slots, slot = place % slots;
    const uint64_t device = slot < devices ? slot * SLOT_SCATTER % devices : devices;
    return device * format->group_keys + report;
}

/* Functions for several shapes. */

struct key_format key_format_shaped(enum key_shape shape, uint64_t num)
{
    assert(shape != KEY_SHAPE_DECIMAL && num >= 1 && num <= SHAPED_KEY_NUM_MAX);
    struct key_format format = {
        .shape = shape,
        .bytes_max = SHAPED_KEY_BYTES_MAX,
        .number_limit = SHAPED_KEY_NUMBER_LIMIT,
    };
    if (shape == KEY_SHAPE_UUID) {
        format.group_keys = (num - 1) / UUID_LOADED_FAMILIES + 1;
        format.uuid_stride = UUID_ORDERED_RANGE / format.group_keys;
    } else if (shape == KEY_SHAPE_TIME) {
        lay_out_time_keys(&format, num);
    }
    return format;
}

size_t key_format_write(const struct key_format *format, uint64_t number, uint8_t *ret_key)
{
    switch (format->shape) {
    case KEY_SHAPE_PATH:
        return (size_t)(put_path_key(number, ret_key) - ret_key);
    case KEY_SHAPE_UUID:
        return (size_t)(put_uuid_key(format, number, ret_key) - ret_key);
    case KEY_SHAPE_TIME:
        return (size_t)(put_time_key(format, number, ret_key) - ret_key);
    case KEY_SHAPE_DECIMAL:
        break;
    }
    return (size_t)(put_decimal_key(format, number, ret_key) - ret_key);
}

bool key_format_read(const struct key_format *format, struct varve_slice key, uint64_t *ret_number)
{
    switch (format->shape) {
    case KEY_SHAPE_PATH:
        return read_path_key(key, ret_number);
    case KEY_SHAPE_UUID:
        return read_uuid_key(format, key, ret_number);
    case KEY_SHAPE_TIME:
        return read_time_key(format, key, ret_number);
    case KEY_SHAPE_DECIMAL:
        break;
    }
    return read_decimal_key(format, key, ret_number);
}

bool key_format_read_exact(const struct key_format *format, struct varve_slice key,
                           uint64_t *ret_number)
{
    if (!key_format_read(format, key, ret_number) || *ret_number >= format->number_limit)
        return false;
    if (format->shape == KEY_SHAPE_DECIMAL) /* every byte was parsed */
        return true;
    uint8_t expected[SHAPED_KEY_BYTES_MAX];
    const size_t size = key_format_write(format, *ret_number, expected);
    return varve_slice_compare(key, varve_slice_of(expected, size)) == 0;
}

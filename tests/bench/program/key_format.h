/*
 * key_format.h: converts between a key's number and its text, in several shapes. In every shape,
 * keys sort like their numbers, and no key is a prefix of another. Thread safe.
 */
#ifndef TESTS_BENCH_PROGRAM_KEY_FORMAT_H
#define TESTS_BENCH_PROGRAM_KEY_FORMAT_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

/* Limits for all shapes except decimal. The numbers from --num up are for YCSB's inserts. */
#define SHAPED_KEY_BYTES_MAX 49u
#define SHAPED_KEY_NUM_MAX UINT64_C(1000000000)
#define SHAPED_KEY_NUMBER_LIMIT (2 * SHAPED_KEY_NUM_MAX)

/* In the order of the choices of --keys. */
enum key_shape {
    KEY_SHAPE_DECIMAL, /* 0000000000012345 */
    KEY_SHAPE_PATH,    /* tenants/0012/users/00012345/orders/0007 */
    KEY_SHAPE_UUID,    /* session/3f2b8c1e-7a4d-4e09-9b1c-5d6e7f8a9b0c */
    KEY_SHAPE_TIME,    /* device/17/2027-01-09T18:41:50.123Z */
};

struct key_format {
    enum key_shape shape;
    size_t bytes_max;      /* size of the longest key */
    uint64_t number_limit; /* only numbers below this one have a key */
    /* Consecutive keys that share a family or a device, or 0 if the keys have neither. */
    uint64_t group_keys;
    uint64_t uuid_stride; /* distance between neighboring UUIDs of a family */
    struct {
        uint64_t devices;      /* devices that have all their reports among the first num keys */
        uint64_t extra_keys;   /* reports of one more device, which complete the num keys */
        uint64_t slot_ms;      /* each device's share of a reporting period */
        uint64_t slot_inverse; /* multiplier that converts a device to its slot */
    } time;
};

/* Returns the format of zero-padded decimal keys, which must have room for the digits of every
 * number. Unless `families` is 0, the first `num` keys are divided into that many families, and
 * each key starts with its family's letter. */
struct key_format key_format_decimal(uint64_t num, size_t key_bytes, uint64_t families);
/* Returns the format for a store of `num` keys, from 1 to SHAPED_KEY_NUM_MAX, in any shape except
 * decimal. UUID and time keys depend on `num`. */
struct key_format key_format_shaped(enum key_shape shape, uint64_t num);

/* Writes the key for `number`, which must be below `number_limit`, and returns its size. `ret_key`
 * needs room for `bytes_max` bytes. */
size_t key_format_write(const struct key_format *format, uint64_t number, uint8_t *ret_key);
/* Parses a key's number. Returns false if there is none. To keep scans cheap, it may ignore the
 * bytes that don't determine the number. */
bool key_format_read(const struct key_format *format, struct varve_slice key, uint64_t *ret_number);
/* Like key_format_read, but checks every byte. */
bool key_format_read_exact(const struct key_format *format, struct varve_slice key,
                           uint64_t *ret_number);

/* Returns the number of the time key at index `place`, which must be below num, when the first num
 * keys are sorted by their timestamps. */
uint64_t key_format_in_time_order(const struct key_format *format, uint64_t place);

#endif

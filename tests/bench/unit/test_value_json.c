/* Tests varve-bench's JSON values, as the generator produces them for a put. */
#include <jansson.h>

#include "generator.h"
#include "suite.h"
#include "value_json.h"

struct source {
    struct value_pool pool;
    struct generator generator;
};

static void source_init(struct source *source, size_t value_bytes)
{
    const struct key_format keys = key_format_shaped(KEY_SHAPE_PATH, /* num */ 1000);
    ck_ok(value_pool_init(&source->pool, VALUE_KIND_JSON, value_bytes, /* seed */ 1));
    ck_ok(generator_init(&source->generator, &source->pool, &keys, value_bytes, random_make(1, 1)));
}

static void source_deinit(struct source *source)
{
    generator_deinit(&source->generator);
    value_pool_deinit(&source->pool);
}

/* Checks that the text is one JSON object with the expected ID and no duplicate fields. */
static void check_object(struct varve_slice text, const char *id)
{
    json_error_t error;
    json_t *object = json_loadb((const char *)text.data, text.size, JSON_REJECT_DUPLICATES, &error);
    ck_assert_msg(object != NULL, "%zu bytes: %s", text.size, error.text);
    ck_assert_pstr_eq(json_string_value(json_object_get(object, "id")), id);
    json_decref(object);
}

TEST(every_size_yields_valid_json)
{
    struct random random = random_make(1, 1);

    /* Up to several items, so that each piece sometimes just fits and sometimes just doesn't. */
    for (size_t size = VALUE_JSON_BYTES_MIN; size <= 400; size++) {
        uint8_t *value = calloc(size, 1);
        ck_assert_ptr_nonnull(value);
        for (int round = 0; round < 10; round++) {
            value_json_generate(&random, size, value);
            check_object(varve_slice_of(value, size), "00000000");
        }
        free(value);
    }
}

static const struct size {
    const char *name;
    size_t bytes;
} sizes[] = {
    {"smallest", VALUE_JSON_BYTES_MIN},
    {"default", 100},
    {"YCSB record", 1000},
    {"larger than the 1 MiB pool", 1100000},
};

TEST_EACH(value_belongs_only_to_its_key, row, sizes)
{
    const uint64_t number = 0x89abcdef;
    struct source source = {};
    source_init(&source, row->bytes);

    const struct varve_slice value = generator_value(&source.generator, number);

    ck_assert_uint_eq(value.size, row->bytes);
    check_object(value, "89abcdef");
    ck_assert(generator_owns_value(&source.generator, number, value));
    for (unsigned bit = 0; bit < 32; bit++)
        ck_assert(!generator_owns_value(&source.generator, number ^ UINT64_C(1) << bit, value));
    source_deinit(&source);
}

/* Otherwise --verify couldn't tell a stale value from the current one. */
TEST(overwrite_changes_the_value)
{
    struct source source = {};
    source_init(&source, /* value_bytes */ 100);

    const uint64_t first_hash = hash_slice(generator_value(&source.generator, 7));
    const uint64_t second_hash = hash_slice(generator_value(&source.generator, 7));

    ck_assert_uint_ne(first_hash, second_hash);
    source_deinit(&source);
}

/* An object gets as many fields and items as fit. Its last field, the note, fills the rest. */
#include "value_json.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/text/hex.h"
#include "generator.h"

#define ID_START "{\"id\":\""
#define ID_OFFSET (sizeof ID_START - 1)
#define PIECE_BYTES_MAX 128

static const char *const states[] = {"pending", "paid", "packed", "shipped", "returned"};
static const char *const cities[] = {"berlin",  "osaka",  "lima",   "nairobi", "toronto", "mumbai",
                                     "seville", "sydney", "denver", "hanoi",   "oslo",    "cairo"};
static const char *const words[] = {"gift",    "fragile", "express", "leave", "at",   "door",
                                    "invoice", "card",    "call",    "first", "blue", "large"};

#define PICK(random, choices) ((choices)[random_below(random, ARRAY_COUNT(choices))])

struct writer {
    uint8_t *at;
    size_t room; /* bytes left, excluding those reserved for text that must follow */
};

/* Appends a piece of text if all of it fits, and returns whether it did. */
[[gnu::format(printf, 2, 3)]]
static bool append_if_fits(struct writer *writer, const char *format, ...)
{
    char piece[PIECE_BYTES_MAX];
    va_list arguments;
    va_start(arguments, format);
    const size_t size = (size_t)vsnprintf(piece, sizeof piece, format, arguments);
    va_end(arguments);
    assert(size < sizeof piece);
    if (size > writer->room)
        return false;
    writer->at = mempcpy(writer->at, piece, size);
    writer->room -= size;
    return true;
}

/* Appends `before` and an item if both fit, and returns whether they did. */
static bool append_item(struct writer *writer, struct random *random, const char *before)
{
    const uint64_t sku = random_below(random, UINT64_C(1) << 40);
    const char *tag = PICK(random, words);
    const uint64_t count = 1 + random_below(random, 9), cents = random_below(random, 100000);
    return append_if_fits(writer,
                          "%s{\"sku\":\"%010lx\",\"tag\":\"%s\",\"count\":%lu,\"price\":%lu.%02lu}",
                          before, sku, tag, count, cents / 100, cents % 100);
}

/* Appends an array with as many items as fit, or nothing if none does. */
static void append_items(struct writer *writer, struct random *random)
{
    struct writer items = {.at = writer->at, .room = left_of(writer->room, strlen("]"))};
    bool has_fit = append_item(&items, random, ",\"items\":[");
    if (!has_fit)
        return;
    while (has_fit)
        has_fit = append_item(&items, random, ",");
    *items.at++ = ']';
    *writer = items;
}

/* Fills the remaining room with words. The last one may be cut off. */
static void fill_with_words(struct writer *writer, struct random *random)
{
    while (writer->room > 0) {
        const char *word = PICK(random, words);
        append_if_fits(writer, "%.*s", (int)min_u64(strlen(word), writer->room), word);
        append_if_fits(writer, " ");
    }
}

void value_json_generate(struct random *random, size_t size, uint8_t *ret_value)
{
    static const char start[] = ID_START "00000000\"", note[] = ",\"note\":\"", end[] = "\"}";
    static_assert(sizeof start + sizeof note + sizeof end <= VALUE_JSON_BYTES_MIN);
    assert(size >= VALUE_JSON_BYTES_MIN);
    struct writer writer = {
        .at = mempcpy(ret_value, start, strlen(start)),
        .room = size - strlen(start) - strlen(note) - strlen(end),
    };

    append_if_fits(&writer, ",\"state\":\"%s\"", PICK(random, states));
    append_if_fits(&writer, ",\"city\":\"%s\"", PICK(random, cities));
    const uint64_t cents = random_below(random, 100000);
    append_if_fits(&writer, ",\"total\":%lu.%02lu", cents / 100, cents % 100);
    append_if_fits(&writer, ",\"ref\":\"%010lx\"", random_below(random, UINT64_C(1) << 40));
    append_items(&writer, random);

    writer.at = mempcpy(writer.at, note, strlen(note));
    fill_with_words(&writer, random);
    memcpy(writer.at, end, strlen(end));
}

/* Returns an ID's digits as a little-endian word. Building them in memory, byte by byte, would
 * stall the load that compares them, in every step of a scan. */
static uint64_t id_word(uint64_t number)
{
    uint64_t word = 0;
    for (size_t i = 0; i < sizeof word; i++, number >>= 4)
        word = word << 8 | (uint8_t)hex_digit(number);
    return word;
}

void value_json_set_id(uint8_t *value, uint64_t number)
{
    const uint64_t id = id_word(number);
    memcpy(value + ID_OFFSET, &id, sizeof id);
}

bool value_json_has_id(const uint8_t *value, uint64_t number)
{
    const uint64_t id = id_word(number);
    return memcmp(value, ID_START, ID_OFFSET) == 0 &&
           memcmp(value + ID_OFFSET, &id, sizeof id) == 0;
}

/* Words are made of syllables, and are drawn with a Zipfian distribution as in natural language. */
#include "documents.h"

#include "generator.h"

#define VOCABULARY_WORDS 5000u
#define FIRST_TIME_MS UINT64_C(1700000000000)

struct writer {
    struct buf *text;
    struct random random;
    struct zipfian words;
};

/* The fields that contain words, and the least and the most of them. */
static const struct text_field {
    const char *name;
    unsigned words_min, words_max;
} text_fields[] = {
    {"author", 2, 2},   {"organization", 1, 3}, {"category", 1, 1},       {"title", 3, 8},
    {"keywords", 2, 6}, {"summary", 8, 20},     {"description", 20, 100},
};

/* Appends a random word. Its syllables are the digits of its rank, so frequent words are short. */
static enum varve_status append_word(struct writer *writer)
{
    static const char *const syllables[] = {
        "the", "in",  "ter", "con", "al",  "re",  "tion", "ment", "pro", "ing", "de",  "com",
        "ver", "ble", "sta", "or",  "lin", "per", "ex",   "ty",   "man", "ser", "out", "port",
    };
    uint64_t rank = zipfian_draw(&writer->words, &writer->random);
    enum varve_status status = VARVE_OK;
    do {
        const char *syllable = syllables[rank % ARRAY_COUNT(syllables)];
        status = buf_append_slice(writer->text, varve_slice_str(syllable));
        rank /= ARRAY_COUNT(syllables);
    } while (rank > 0 && status == VARVE_OK);
    return status;
}

/* Appends a comma and a field with a random number of words. */
static enum varve_status append_text_field(struct writer *writer, const struct text_field *field)
{
    const uint64_t words =
        field->words_min + random_below(&writer->random, field->words_max - field->words_min + 1);
    enum varve_status status = buf_append_format(writer->text, ", \"%s\": \"", field->name);
    for (uint64_t i = 0; i < words && status == VARVE_OK; i++) {
        status = append_word(writer);
        if (status == VARVE_OK)
            status = buf_append_byte(writer->text, i + 1 < words ? ' ' : '"');
    }
    return status;
}

/* Appends the opening brace, and the fields that contain numbers or one of a few choices. */
static enum varve_status append_metadata(struct writer *writer, uint64_t id)
{
    static const char *const states[] = {"draft", "in review", "published", "archived"};
    const uint64_t created_ms = FIRST_TIME_MS + id * 1000 + random_below(&writer->random, 1000);
    const char *state = states[random_below(&writer->random, ARRAY_COUNT(states))];
    const uint64_t size = random_below(&writer->random, 1000000);
    const uint64_t hash_high = random_next(&writer->random);
    const uint64_t hash_low = random_next(&writer->random);
    return buf_append_format(writer->text,
                             "{\"id\": %lu, \"schema_version\": 3, \"created_at_ms\": %lu, "
                             "\"state\": \"%s\", \"language\": \"en-US\", \"attachment\": "
                             "{\"url\": \"https://files.example.com/documents/%lu/original.pdf\", "
                             "\"content_type\": \"application/pdf\", \"size_bytes\": %lu, "
                             "\"checksum\": \"%016lx%016lx\"}",
                             id, created_ms, state, id, size, hash_high, hash_low);
}

/* Appends a document and its line feed. */
static enum varve_status append_document(struct writer *writer, uint64_t id)
{
    enum varve_status status = append_metadata(writer, id);
    for (size_t i = 0; i < ARRAY_COUNT(text_fields) && status == VARVE_OK; i++)
        status = append_text_field(writer, &text_fields[i]);
    if (status != VARVE_OK)
        return status;
    return buf_append_slice(writer->text, varve_slice_str("}\n"));
}

enum varve_status documents_generate(struct buf *text, uint64_t count)
{
    struct writer writer = {
        .text = text,
        .random = random_make(1, 1),
        .words = zipfian_make(VOCABULARY_WORDS),
    };
    enum varve_status status = VARVE_OK;
    for (uint64_t id = 0; id < count && status == VARVE_OK; id++)
        status = append_document(&writer, id);
    return status;
}

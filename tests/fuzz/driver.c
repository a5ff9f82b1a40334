/*
 * Runs a fuzz target as an ordinary test: first its own seeds and the inputs of the files named as
 * arguments (one per line, in hexadecimal), then mutations of both. VARVE_SEED selects the
 * mutations. VARVE_MUTATIONS is their number for the small budget, so that every machine runs the
 * same inputs, however fast it is.
 *
 * `--write DIRECTORY FILE...` writes all inputs to a directory instead, as a corpus for a real
 * fuzzer.
 *
 * Mutations imitate damaged files: changed, swapped, duplicated and missing bytes, numbers at the
 * limits of their range, truncation.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "fuzz.h"
#include "must.h"
#include "prng.h"

#define MUTATIONS_DEFAULT 1000u
#define INPUTS_MAX 1024u
#define RUN_BYTES_MAX 32u /* that one mutation removes or copies */
#define DIGITS "0123456789abcdef"

static struct buf inputs[INPUTS_MAX];
static size_t input_count;

static unsigned digit_value(char digit)
{
    const char *at = strchr(DIGITS, digit);
    must(digit != 0 && at != NULL);
    return (unsigned)(at - DIGITS);
}

/* Adds the inputs of a file that has one on each line, in hexadecimal. */
static void read_corpus_file(const char *path)
{
    FILE *file = fopen(path, "r");
    char *line = NULL;
    size_t capacity = 0;
    ssize_t size = 0;
    must(file != NULL);
    while ((size = getline(&line, &capacity, file)) > 0) {
        must(input_count < INPUTS_MAX && size % 2 == 1 && line[size - 1] == '\n');
        for (ssize_t at = 0; at + 1 < size; at += 2) {
            uint8_t byte = (uint8_t)(digit_value(line[at]) << 4 | digit_value(line[at + 1]));
            must_ok(buf_append(&inputs[input_count], &byte, 1));
        }
        input_count++;
    }
    free(line);
    must(fclose(file) == 0);
}

/* Returns a number at the limit of some type, varint or size, or one below it. */
static uint64_t edge_number(struct prng *prng)
{
    static const uint64_t edges[] = {
        0,    1,     7,         8,          127,        128,       255,        4095,
        4096, 65535, INT32_MAX, 1ull << 31, UINT32_MAX, INT64_MAX, 1ull << 63, UINT64_MAX};
    return edges[prng_below(prng, ARRAY_COUNT(edges))] - prng_below(prng, 2);
}

enum mutation {
    FLIP_BIT,
    REPLACE_BYTE,
    WRITE_EDGE_32,
    WRITE_EDGE_64,
    TRUNCATE,
    REMOVE_RUN,
    DUPLICATE_RUN,
    COPY_RUN_FROM_ELSEWHERE,
    MUTATION_COUNT,
};

/* Applies one random change to the input. */
static void mutate_once(struct prng *prng, struct buf *input)
{
    if (input->size == 0)
        return;
    size_t at = prng_below(prng, input->size), left = input->size - at;
    uint8_t *byte = input->data + at;
    uint64_t number = edge_number(prng);
    size_t run = 1 + prng_below(prng, left < RUN_BYTES_MAX ? left : RUN_BYTES_MAX);
    switch (prng_below(prng, MUTATION_COUNT)) {
    case FLIP_BIT:
        *byte ^= (uint8_t)(1u << prng_below(prng, 8));
        break;
    case REPLACE_BYTE:
        *byte = (uint8_t)prng_next(prng);
        break;
    case WRITE_EDGE_32:
        memcpy(byte, &number, left < 4 ? left : 4);
        break;
    case WRITE_EDGE_64:
        memcpy(byte, &number, left < 8 ? left : 8);
        break;
    case TRUNCATE:
        input->size = at;
        break;
    case REMOVE_RUN:
        memmove(byte, byte + run, left - run);
        input->size -= run;
        break;
    case DUPLICATE_RUN:
        must_ok(buf_reserve(input, run));
        byte = input->data + at;
        memmove(byte + run, byte, left);
        input->size += run;
        break;
    case COPY_RUN_FROM_ELSEWHERE:
        memmove(byte, input->data + prng_below(prng, input->size - run + 1), run);
        break;
    }
}

/* Runs the target on a copy of exact size, so that the sanitizer detects reads beyond it. */
static void run_target(struct varve_slice input)
{
    uint8_t *copy = must_calloc(input.size != 0 ? input.size : 1, 1);
    if (input.size != 0)
        memcpy(copy, input.data, input.size);
    (void)LLVMFuzzerTestOneInput(copy, input.size);
    free(copy);
}

static void write_inputs_to(const char *dir)
{
    for (size_t i = 0; i < input_count; i++) {
        char path[4096];
        must(snprintf(path, sizeof path, "%s/input-%zu", dir, i) < (int)sizeof path);
        FILE *file = fopen(path, "wb");
        must(file != NULL);
        must(fwrite(inputs[i].data, 1, inputs[i].size, file) == inputs[i].size);
        must(fclose(file) == 0);
    }
}

int main(int argc, char **argv)
{
    while (input_count < INPUTS_MAX && fuzz_seed((unsigned)input_count, &inputs[input_count]))
        input_count++;
    bool writes = argc >= 3 && strcmp(argv[1], "--write") == 0;
    for (int i = writes ? 3 : 1; i < argc; i++)
        read_corpus_file(argv[i]);
    must(input_count != 0);
    if (writes) {
        write_inputs_to(argv[2]);
        return EXIT_SUCCESS;
    }
    for (size_t i = 0; i < input_count; i++)
        run_target(buf_slice(&inputs[i]));

    const uint64_t seed = number_from_environment("VARVE_SEED", 1);
    const uint64_t mutations =
        number_from_environment("VARVE_MUTATIONS", MUTATIONS_DEFAULT) * budget_choose(1, 5, 500);
    printf("seed %" PRIu64 ", %zu inputs, %" PRIu64 " mutations\n", seed, input_count, mutations);
    fflush(stdout);

    struct prng prng = prng_make(seed);
    struct buf mutant = {0};
    for (uint64_t i = 0; i < mutations; i++) {
        must_ok(buf_assign(&mutant, buf_slice(&inputs[prng_below(&prng, input_count)])));
        for (uint64_t n = prng_between(&prng, 1, 4); n > 0; n--)
            mutate_once(&prng, &mutant);
        run_target(buf_slice(&mutant));
    }

    buf_deinit(&mutant);
    for (size_t i = 0; i < input_count; i++)
        buf_deinit(&inputs[i]);
    return EXIT_SUCCESS;
}

/* Each field has a colon and each operation has an opening brace. Those inside strings count too,
 * which only raises the estimate, and is much cheaper than finding the strings. */
#include "service/body/body_memory.h"

#include "base/minmax.h"
#include "service/config/limits.h"

/* To find duplicate names, the scanner keeps a hash of each, and a table of the same size. */
#define FIELD_BYTES (2 * sizeof(uint64_t))

/* Adds the occurrences of `byte` to `*count`, until that reaches `most`. */
static void count_byte(struct varve_slice text, uint8_t byte, uint64_t most, uint64_t *count)
{
    /* A run's count fits into a byte, so the compiler can compare and add whole vectors. */
    enum { RUN_BYTES = 240 };
    for (size_t at = 0; at < text.size && *count < most;) {
        uint8_t found = 0;
        for (const size_t end = min_u64(at + RUN_BYTES, text.size); at < end; at++)
            found += text.data[at] == byte;
        *count = min_u64(*count + found, most);
    }
}

void body_counts_add(struct body_counts *counts, struct varve_slice part)
{
    counts->bytes += part.size;
    count_byte(part, ':', LIMIT_JSON_FIELDS, &counts->fields);
    if (counts->is_batch)
        count_byte(part, '{', LIMIT_BATCH_OPS, &counts->operations);
}

uint64_t body_memory_estimate(const struct body_counts *counts, uint64_t size)
{
    if (counts->bytes == 0)
        return size;
    const uint64_t fields = min_u64(counts->fields * size / counts->bytes, LIMIT_JSON_FIELDS);
    const uint64_t operations = min_u64(counts->operations * size / counts->bytes, LIMIT_BATCH_OPS);

    /* Parsing copies the keys and values. For a small body that is part of what any connection may
     * hold, or ordinary small writes would have to wait for memory. */
    const uint64_t parsing = size > LIMIT_UNCHARGED_BYTES ? size + fields * FIELD_BYTES : 0;
    return size + parsing + operations * BODY_OPERATION_BYTES;
}

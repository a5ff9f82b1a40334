/* Fuzz target: a block. Scans in both directions and a seek must end, and stay within its bytes. */
#include "format/block.h"
#include "fuzz.h"
#include "must.h"

/* The seeds differ in their restart interval. Each has 20 keys in two versions. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    static const size_t intervals[] = {1, 4, 16};
    if (which >= ARRAY_COUNT(intervals))
        return false;
    struct block_builder builder;
    struct buf key = {0};
    struct varve_slice block = {0};
    block_builder_init(&builder, intervals[which]);
    for (unsigned i = 0; i < 40; i++) {
        buf_clear(&key);
        must_ok(buf_append_format(&key, "key/%04u", i / 2));
        must_ok(buf_append_fixed64(&key, entry_tag(100 - i, ENTRY_PUT)));
        must_ok(block_builder_add(&builder, buf_slice(&key),
                                  varve_slice_of("valuevaluevalue", i % 15)));
    }
    must_ok(block_builder_finish(&builder, &block));
    must_ok(buf_assign(out, block));
    buf_deinit(&key);
    block_builder_deinit(&builder);
    return true;
}

/* Reads every byte of the current entry, so that the sanitizer checks its bounds. */
static void read_entry_bytes(const struct block_iterator *it)
{
    unsigned sum = 0;
    for (size_t i = 0; i < it->base.key.size; i++)
        sum += it->base.key.data[i];
    for (size_t i = 0; i < it->base.value.size; i++)
        sum += it->base.value.data[i];
    __asm__ volatile("" : : "r"(sum)); /* keeps the compiler from removing the loop */
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    /* A user key in the middle of the seeds, with the tag of a tombstone with sequence 1. */
    static const uint8_t target[] = {'k', 'e', 'y', '/', '0', '0', '1', '0',
                                     0,   1,   0,   0,   0,   0,   0,   0};
    struct block_iterator it = {0};
    if (block_iterator_init(&it, varve_slice_of(data, size)) == VARVE_OK) {
        size_t steps = 0;
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it), steps++)
            read_entry_bytes(&it);
        must(steps <= size); /* each entry has at least one byte */

        steps = 0;
        for (block_iterator_seek_last(&it); it.base.valid; block_iterator_prev(&it), steps++)
            read_entry_bytes(&it);
        must(steps <= size);

        block_iterator_seek(&it, varve_slice_of(target, sizeof target));
        if (it.base.valid) {
            read_entry_bytes(&it);
            block_iterator_prev(&it);
        }

        struct block_marks marks;
        const bool has_marks = block_marks_make(varve_slice_of(data, size), &marks);
        block_iterator_seek_before(&it, has_marks ? &marks : NULL,
                                   varve_slice_of(target, sizeof target));
        for (steps = 0; it.base.valid; block_iterator_prev(&it), steps++)
            read_entry_bytes(&it);
        must(steps <= size);
    }
    block_iterator_deinit(&it);
    return 0;
}

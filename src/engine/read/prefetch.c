/*
 * A lookup may need a partition of a filter, one of an index, a data block and a value block, and
 * learns from each where the next one is. So the keys advance together, in passes. A pass repeats
 * each unfinished lookup: it waits for the reads that the last pass has started, and starts the
 * next.
 */
#include "engine/read/prefetch.h"

#include <varve/db.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "engine/table/block_cache.h"

/* Looks the key up as far as `fetcher` may wait, and starts the read that comes next. Returns true
 * if yet another read may follow that one. Errors are left to the real lookup. */
static bool lookup_advance(struct lookup *lookup, struct cache_fetcher *fetcher, bool wants_value)
{
    struct put put;
    const bool is_found = lookup_find(lookup) == VARVE_OK;

    /* A partition leads to another block, and a data block may refer to a value block. */
    const bool has_more = fetcher->started < BLOCK_KIND_DATA ||
                          (wants_value && fetcher->started_in_table_with_value_blocks);

    if (is_found && !has_more && wants_value &&
        entry_decode(lookup->tag, lookup->value, &put) == VARVE_OK) {
        cache_fetcher_begin_pass(fetcher, WAITS_FOR_NOTHING); /* no read follows a value's */
        const enum varve_status status = lookup_read_value(lookup, &put);
        (void)status;
    }
    fetcher->base.release(&fetcher->base, &lookup->ref);
    return has_more;
}

size_t prefetch_keys(const struct lookup_env *env, struct read_state *read_state, uint64_t sequence,
                     const struct varve_slice *keys, size_t count, bool wants_values)
{
    /* For each key, the first kind of block that it has not started to read. */
    enum block_kind waits_below[VARVE_PREFETCH_KEYS_MAX] = {WAITS_FOR_NOTHING};
    bool is_done[VARVE_PREFETCH_KEYS_MAX] = {false};
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    count = min_u64(count, VARVE_PREFETCH_KEYS_MAX);

    /* A key that needs another pass has got to a later kind of block, so there are at most four. */
    for (bool needs_pass = true; needs_pass;) {
        struct cache_fetcher fetcher = block_cache_own_fetcher(env->blocks);
        size_t read_bytes = 0; /* of blocks that the pass has unpacked */
        needs_pass = false;
        for (size_t i = 0; i < count; i++) {
            if (is_done[i] || keys[i].size == 0 || keys[i].size > VARVE_KEY_BYTES_MAX)
                continue;
            struct lookup lookup = {.env = env,
                                    .read_state = read_state,
                                    .user_key = keys[i],
                                    .hash = hash_slice(keys[i]),
                                    .target = lookup_target(target, keys[i], sequence),
                                    .prefetcher = &fetcher.base};
            cache_fetcher_begin_pass(&fetcher, waits_below[i]);
            is_done[i] = !lookup_advance(&lookup, &fetcher, wants_values);
            waits_below[i] = cache_fetcher_next_kind(&fetcher);
            needs_pass |= !is_done[i];

            /* The blocks are large. More of them might leave the page cache before their use, or
             * would take long to unpack. */
            read_bytes += lookup.read_bytes;
            if (fetcher.started_bytes + read_bytes >= PREFETCH_BYTES_MAX)
                count = i + 1;
        }
    }
    return count;
}

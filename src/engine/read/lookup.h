/*
 * engine/read/lookup.h: finds the newest entry of a key in a read state. The caller decides whether
 * the entry has expired. This file changes nothing on disk.
 */
#ifndef ENGINE_READ_LOOKUP_H
#define ENGINE_READ_LOOKUP_H

#include <string.h>

#include "base/coding.h"
#include "engine/manifest/read_state.h"
#include "format/entry.h"
#include "format/sstable_reader.h"

struct block_cache;
struct core;
struct table_cache;
struct table_handle;

/* The filters of this many tables are prefetched at the same time. */
#define LOOKUP_TABLES_AHEAD THRESHOLD(8u, 2)

/* The state of a key, against which conditions are validated. */
struct key_state {
    uint64_t revision;   /* 0: absent */
    uint64_t expires_ms; /* store time; 0: never */
};

/* The parts of the store that point lookups use. */
struct lookup_env {
    struct core *core;
    struct read_state_slot *read_state;
    struct table_cache *tables;
    struct block_cache *blocks;
};

struct lookup {
    const struct lookup_env *env;
    struct read_state *read_state;
    struct varve_slice target; /* internal key */
    struct varve_slice user_key;
    uint64_t hash;
    struct table_handle *gathered[LOOKUP_TABLES_AHEAD]; /* pinned tables to search, newest first */
    uint64_t hidden_below; /* the sequence of the newest range tombstone over the key, or 0 */
    size_t gathered_count;
    bool must_not_wait;               /* never block on the disk */
    struct block_fetcher *prefetcher; /* if not NULL, the lookup only starts reads through it */
    /* Statistics: runs searched, filters probed, runs filtered out, blocks read, and filter false
     * positives. */
    unsigned runs, filters, filtered_out, blocks, false_positives;
    size_t read_bytes; /* unpacked size of the blocks that were not in the cache */
    /* The entry that was found. */
    uint64_t tag;
    struct varve_slice value; /* as stored; see entry_decode */
    struct block_ref ref;
    uint64_t file_id; /* of the table that was searched last */
};

/* Builds a seek key in `bytes` and returns it. A seek to it finds the newest entry of `key` at or
 * below `sequence`. */
static inline struct varve_slice lookup_target(uint8_t bytes[ENTRY_KEY_BYTES_MAX],
                                               struct varve_slice key, uint64_t sequence)
{
    memcpy(bytes, key.data, key.size);
    fixed64_encode(bytes + key.size, entry_tag(sequence, ENTRY_KIND_SEEK));
    return varve_slice_of(bytes, key.size + ENTRY_TAG_BYTES);
}

/* Finds the key's newest entry at or below the sequence in `lookup->target`, and stores it in
 * `lookup`. `lookup->ref` pins the entry; the caller releases the pin even on failure.
 * VARVE_NOT_FOUND (also if a range tombstone hides it), VARVE_IO, VARVE_CORRUPT, VARVE_NO_MEMORY,
 * VARVE_NO_FILES; VARVE_WOULD_BLOCK with `must_not_wait`. */
MUST_CHECK enum varve_status lookup_find(struct lookup *lookup);

/* Reads the value of `put`, the decoded entry that lookup_find has found, if that value has a block
 * of its own. Sets put->value, which `lookup->ref` then pins in place of the entry. Fails like
 * lookup_find, but never with VARVE_NOT_FOUND. */
MUST_CHECK enum varve_status lookup_read_value(struct lookup *lookup, struct put *put);

enum lookup_flag {
    LOOKUP_MUST_NOT_WAIT = 1 << 0, /* returns VARVE_WOULD_BLOCK instead of waiting for the disk */
    LOOKUP_COUNTS_BLOCKS = 1 << 1, /* all blocks that it unpacks count as its work */
};

/* Reads the key's revision and expiry as of `sequence`, even if the key has expired. It reads no
 * value block. Adds its work to `*bytes`: the entry's size, or that of the blocks that it had to
 * read if they are large. `flags` are of enum lookup_flag. */
MUST_CHECK enum varve_status lookup_key_state(const struct lookup_env *env,
                                              struct read_state *read_state, uint64_t sequence,
                                              struct varve_slice key, unsigned flags,
                                              struct key_state *ret_state, size_t *bytes);

/* Reads the revision and expiry of the key's newest entry in the memtables of `read_state`. Returns
 * VARVE_NOT_FOUND if they hold no entry of the key that is newer than `sequence`. */
MUST_CHECK enum varve_status lookup_memtables_state(const struct read_state *read_state,
                                                    struct varve_slice key, uint64_t sequence,
                                                    struct key_state *ret_state);

/* Returns the sequence of the key's newest put or delete in the memtables, or 0 if they have none.
 * Range deletions don't count. */
uint64_t lookup_memtables_sequence(const struct read_state *read_state, struct varve_slice key);

#endif

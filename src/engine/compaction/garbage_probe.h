/*
 * engine/compaction/garbage_probe.h: tells which entries of a table are garbage, by looking up
 * their keys in the other runs. With that, a table can be rewritten by itself. Sweeps, compactions
 * for garbage and the samples that choose these all use it, so they agree on what can be dropped.
 * Lookups block on the disk. Nothing here is thread safe.
 */
#ifndef ENGINE_COMPACTION_GARBAGE_PROBE_H
#define ENGINE_COMPACTION_GARBAGE_PROBE_H

#include "engine/manifest/read_state.h"
#include "engine/picker/plan.h"
#include "engine/table/table_cache.h"

/* Looks up user keys in an iterator, which it owns. Ascending keys are cheap. */
struct key_probe {
    struct entry_iterator *iterator; /* NULL: no key is found */
    struct buf target;               /* the internal key that was looked up last */
    bool found;                      /* if set, `iterator` is on the entry */
};
/* Looks for the key's newest entry at or below `sequence`, and sets probe->found. `sequence` must
 * be the same in all calls. Fails with the iterator's errors, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_probe_find(struct key_probe *probe, struct varve_slice user_key,
                                            uint64_t sequence);
void key_probe_deinit(struct key_probe *probe);

/* Creates a forward iterator over `table` without the entries that no reader can see: those whose
 * key has an entry in `newer` at or below `keep_sequence`. For each key, the entries in `newer`
 * must be the newer ones. Takes ownership of both iterators, even if it fails. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status unhidden_iterator_new(struct entry_iterator *table,
                                                   struct entry_iterator *newer,
                                                   uint64_t keep_sequence,
                                                   struct entry_iterator **ret_iterator);

/* The greatest sequence of an entry that has hidden one; 0 for other kinds of iterators. If
 * memtables were among the newer entries, the edit that installs the iterator's output has this as
 * its needed_sequence. */
uint64_t unhidden_iterator_needed_sequence(const struct entry_iterator *iterator);

/* The probes for neighboring tables of one run. The struct must not move while it is open. */
struct table_probes {
    const struct version *version;
    const struct table *table; /* the first of the tables */
    struct key_range range;    /* of all of them */
    struct key_probe newer, older;
    uint64_t skipped; /* damaged blocks and tables among the newer runs */
};

/* Prepares to look up the keys of the tables `subject` in the newer runs and in the older ones. If
 * `memtables` is not NULL, its memtables count as newer runs. Borrows all arguments. The caller
 * calls table_probes_deinit even on failure, and only after freeing the iterator of
 * table_probes_skip_hidden. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status table_probes_open(struct table_probes *probes,
                                               struct table_cache *tables,
                                               const struct version *version,
                                               const struct read_state *memtables,
                                               struct table_list subject);
void table_probes_deinit(struct table_probes *probes);

/* True if an older run has the key, or if damage or a failure leaves that open. A tombstone of the
 * key must then stay. */
bool table_probes_older_may_hold(struct table_probes *probes, struct varve_slice user_key);

/* Replaces `*entries`, an iterator over the tables, by one that owns it and leaves out what newer
 * runs hide. Uses up `newer`. VARVE_NO_MEMORY: `*entries` is freed and NULL. */
MUST_CHECK enum varve_status table_probes_skip_hidden(struct table_probes *probes,
                                                      uint64_t keep_sequence,
                                                      struct entry_iterator **entries);

#endif

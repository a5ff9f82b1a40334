/*
 * engine/table/version.h: the set of tables that make up the store at one time. Immutable once
 * published, and reference counted. A replaced table's file is removed with the last version that
 * contains it.
 */
#ifndef ENGINE_TABLE_VERSION_H
#define ENGINE_TABLE_VERSION_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/options.h>

#include "engine/range_del/tombstone_list.h"
#include "format/entry.h"
#include "format/manifest_edit.h"
#include "format/range_tombstone.h"

struct version;

/* Removes the files and cache entries of obsolete tables. Set once at open. */
struct table_owner {
    /* No version contains the table any more, and none will: remove its file. Called on any thread,
     * without locks of the engine. */
    void (*dropped)(struct table_owner *owner, uint64_t file_id);
};

struct table {
    _Atomic uint32_t references;
    _Atomic bool obsolete; /* replaced by a durable edit */
    /* If the table was moved to another level, a reference to its struct in the old level;
     * otherwise NULL. Older versions may still use that struct, so the file is not removed until
     * that struct is freed too. */
    struct table *before;
    struct table_owner *owner;
    _Atomic bool has_failed_read; /* a read has met what may be damage; never reset */
    /* The monotonic time at which verifying the table first failed with an I/O error; 0 if it never
     * did, or has succeeded since. */
    _Atomic uint64_t unreadable_since_us;
    /* The bytes that a rewrite would free, if a sample has found that it pays
     * (jobs/garbage_policy.h); otherwise 0. Reset when that rewrite begins. */
    _Atomic uint64_t garbage_bytes;
    _Atomic(void *) hint; /* lets the table cache find the open table; see hazard_pointers.h */
    struct manifest_table meta; /* immutable */
};

/* Creates a table with a copy of `meta`. The caller owns the one reference. */
MUST_CHECK enum varve_status table_new(const struct manifest_table *meta, struct table_owner *owner,
                                       struct table **ret_table);
void table_ref(struct table *table);
void table_unref(struct table *table);

static inline struct varve_slice table_smallest(const struct table *table)
{
    return buf_slice(&table->meta.smallest);
}
static inline struct varve_slice table_largest(const struct table *table)
{
    return buf_slice(&table->meta.largest);
}

/* The user keys of those two internal keys. */
static inline struct varve_slice table_first_key(const struct table *table)
{
    return entry_user_key(table_smallest(table));
}
static inline struct varve_slice table_last_key(const struct table *table)
{
    return entry_user_key(table_largest(table));
}

/* True if part of the table is unreadable. Compactions skip such a table: see "Damaged tables" in
 * engine/compaction/README.md. Reads use it like any other table. */
static inline bool table_is_quarantined(const struct table *table)
{
    return table->meta.entry_count == 0;
}

/* True if the view hides all entries of the table. */
static inline bool table_is_hidden(const struct table *table, struct tombstone_view view)
{
    return view.count > 0 &&
           tombstone_view_hides_all(view, table_first_key(table), table_last_key(table),
                                    table->meta.sequence_max);
}

/* True if a table that overlaps the tombstone may have entries that it hides. */
static inline bool table_needs(const struct table *table, const struct range_tombstone *tombstone)
{
    return table->meta.sequence_min < tombstone->sequence &&
           table->meta.applied < tombstone->sequence;
}

/* Totals for the tables of a run, computed once so that callers need not visit every table. */
struct run_totals {
    uint64_t file_bytes, entries;
    uint64_t sequence_max;
    uint64_t expiring;  /* entries with an expiry */
    size_t quarantined; /* number of tables in quarantine */
};

/* Tables with disjoint ranges in key order. Immutable; versions share it. */
struct run {
    uint64_t id;
    size_t table_count;
    struct table **tables; /* the run holds a reference to each */
    struct run_totals totals;
};
/* Returns a run with its totals. It borrows `tables` and takes no references. */
struct run run_of(uint64_t id, struct table **tables, size_t count);

/* A list that does not own its tables. */
struct table_list {
    struct table **tables;
    size_t count;
};

struct level {
    size_t run_count;
    struct run *runs; /* newest first */
};

struct version {
    _Atomic uint32_t references;
    size_t quarantined_count; /* tables in quarantine */
    struct level levels[VARVE_LEVELS_MAX];
    struct table_list by_id;       /* all tables, by file id */
    struct tombstone_list *ranges; /* the range tombstones of flushed memtables */
};

/* Returns a version without tables. The caller owns the one reference. */
MUST_CHECK enum varve_status version_new_empty(struct version **ret_version);
void version_ref(struct version *version);
void version_unref(struct version *version); /* NULL is allowed */

/* Creates a copy of `base` without the tables that `edit` removes and with those that it adds. Does
 * not mark the removed tables as obsolete; the caller does that once the edit is durable.
 * VARVE_CORRUPT if the edit does not match: it removes a missing table, adds an existing one,
 * makes tables of a run overlap, or retires a missing range tombstone. */
MUST_CHECK enum varve_status version_apply(const struct version *base,
                                           const struct manifest_edit *edit,
                                           struct table_owner *owner, struct version **ret_version,
                                           struct varve_error *ret_error);

/* Removes the range tombstones that no table needs or that others cover, and records that in
 * `edit`. The version must not be published yet. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status version_retire_ranges(struct version *version,
                                                   const struct snapshots_keep *keep,
                                                   struct manifest_edit *edit);
/* Adds every table and range tombstone of the version to the edit. */
MUST_CHECK enum varve_status version_to_edit(const struct version *version,
                                             struct manifest_edit *edit);

/* Returns the likely common prefix of user keys, estimated from the tables; empty if there are no
 * tables. Borrowed from the version. */
struct varve_slice version_expected(const struct version *version);

uint64_t version_level_bytes(const struct version *version, size_t level);
uint64_t version_bytes(const struct version *version);

/* NULL if the version has no such table. */
struct table *version_find(const struct version *version, uint64_t file_id);

/* Returns the index of the first table of `run` whose largest user key is >= `user_key`, or
 * table_count if there is none. */
size_t run_first(const struct run *run, struct varve_slice user_key);

/* The only table of `run` whose range includes the user key, or NULL. */
struct table *run_find(const struct run *run, struct varve_slice user_key);

/* The tables of `run` that overlap the inclusive user key range from `smallest` to `largest`. */
struct table_list run_overlap(const struct run *run, struct varve_slice smallest,
                              struct varve_slice largest);

/* The tables of `run` that overlap the tombstone's range. */
struct table_list run_under(const struct run *run, const struct range_tombstone *tombstone);

/* Returns the index of the first table of `run` whose largest key is >= the internal key, or
 * table_count if there is none. */
size_t run_lower_bound(const struct run *run, struct varve_slice internal_key);

/* True if a compaction can retire one of the range tombstones. It cannot retire one that is newer
 * than a snapshot (`horizon` is the sequence of the oldest), or that a damaged table may need. */
static inline bool version_may_retire_ranges(const struct version *version, uint64_t horizon)
{
    return version->quarantined_count == 0 &&
           tombstone_view_newest(tombstone_view_of(&version->ranges, horizon)) != 0;
}

#endif

/*
 * Random histories of a store whose tables go bad. Whatever is read, in whatever way, is the newest
 * state of its key or an error: never an older value, never a deleted key. Writes are never
 * refused.
 *
 * A history has wide and small disjoint tables, snapshots, single jobs, idle and manual
 * compactions, and reopenings. Blocks go bad while they are cached, files vanish and come back, and
 * sectors read only at the second try. Damage is discarded. VARVE_HISTORIES sets the number of
 * histories for each style, and VARVE_SEED the first. Every third history has four workers.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "crash_env.h"
#include "engine/backup/backup.h"
#include "fault_env.h"
#include "must.h"
#include "replica.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 300u
#define STEPS 90u
#define GOOD_FILES 4u
#define KEY_DIGITS 4u
#define DELETE_PERCENT 40u /* of the writes of a table that has deletes */
#define DAMAGE_MASK 4u     /* the bit that is flipped in a damaged byte */

/* The revision of each key; 0 if it is absent. */
struct state {
    uint64_t revisions[KEYS];
    uint64_t discarded[KEYS]; /* the revision that was discarded last; a subscriber keeps it */
};

struct totals {
    uint64_t quarantined, moves, idle, unreadable, skipped, backups, discarded;
};

struct history {
    uint64_t seed;
    unsigned step;
    struct prng prng;
    struct crash_env *crash;
    struct fault_env *fault;
    struct varve_options options;
    struct varve_db *db;
    struct state now, then; /* `then` is what the snapshot sees */
    struct replica replica; /* follows from the beginning: no damaged table is in its way */
    bool may_be_lost[KEYS]; /* the key may be absent, whatever the states say */
    const struct varve_snapshot *snapshot;
    struct good_file {
        uint64_t id;
        struct buf content;
    } good[GOOD_FILES]; /* copies of tables from before their damage */
    struct totals *totals;
};

#define EXPECT(h, condition)                                                                       \
    do {                                                                                           \
        if (!(condition))                                                                          \
            ck_abort_msg("VARVE_SEED=%" PRIu64 ", step %u: %s", (h)->seed, (h)->step, #condition); \
    } while (0)

static struct varve_slice key_of(unsigned number, char text[8])
{
    snprintf(text, 8, "%04u", number % 10000);
    return varve_slice_str(text);
}

static unsigned number_of(struct varve_slice key)
{
    unsigned number = 0;
    for (size_t i = 0; i < key.size; i++)
        number = 10 * number + (unsigned)(key.data[i] - '0');
    return number;
}

static unsigned pick(struct history *h, unsigned count)
{
    return (unsigned)prng_below(&h->prng, count);
}

static const struct version *version_now(const struct history *h)
{
    return h->db->versions.manifest.mu.state.version;
}

static void empty_caches(struct history *h)
{
    for (size_t i = 0; i < version_now(h)->by_id.count; i++)
        table_cache_drop(h->db->tables, version_now(h)->by_id.tables[i]->meta.file_id);
}

static void store_open(struct history *h)
{
    h->db = rig_open(fault_env_env(h->fault), &h->options);
    /* Below the limits of the options, so that few keys make many tables and levels. */
    h->db->core.options.table_bytes = 2048u << pick(h, 4);
    h->db->core.options.memtable_bytes = 8192;
    h->db->core.options.memtable_entries = 300; /* a range of over 30 entries is not small */
    EXPECT(h, replica_attach(&h->replica, h->db) == VARVE_OK);
}

static void check_and_detach_replica(struct history *h)
{
    char text[8];
    EXPECT(h, replica_follow(&h->replica, UINT64_MAX) == VARVE_END);
    replica_detach(&h->replica);
    for (unsigned k = 0; k < KEYS; k++) {
        const struct model_entry *entry = model_get(&h->replica.model, key_of(k, text));
        const uint64_t revision = entry != NULL ? entry->revision : 0;
        EXPECT(h, revision == h->now.revisions[k] ||
                      (h->now.revisions[k] == 0 && revision == h->now.discarded[k]));
    }
}

static void check_and_kill_store(struct history *h)
{
    const struct varve_stats stats = rig_stats(h->db);
    EXPECT(h, stats.state == VARVE_STATE_OK);
    h->totals->moves += stats.trivial_moves;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        h->totals->idle += stats.compactions_by_level[l][COMPACTION_IDLE].count;
    varve_snapshot_release(h->db, h->snapshot);
    h->snapshot = NULL;
    check_and_detach_replica(h);
    db_abandon(h->db);
}

/* Values begin with their key, and some are large enough for a value block. */
#define SMALL_VALUE_BYTES 120u
#define LARGE_VALUE_BYTES 4200u

static bool value_fits_key(struct varve_slice value, unsigned k)
{
    return (value.size == SMALL_VALUE_BYTES || value.size == LARGE_VALUE_BYTES) &&
           number_of(varve_slice_of(value.data, KEY_DIGITS)) == k;
}

/* Writes and flushes some of the `width` keys from `first` on. */
static void write_and_flush_keys(struct history *h, unsigned first, unsigned width,
                                 unsigned delete_percent)
{
    uint8_t value[LARGE_VALUE_BYTES];
    char text[8];
    for (unsigned i = 1 + pick(h, width); i > 0; i--) {
        const unsigned k = first + pick(h, width);
        const bool is_delete = prng_chance(&h->prng, delete_percent);
        const size_t bytes = prng_chance(&h->prng, 2) ? LARGE_VALUE_BYTES : SMALL_VALUE_BYTES;
        prng_bytes(&h->prng, value, bytes);
        slice_copy(value, key_of(k, text));
        const enum varve_status status =
            is_delete ? varve_delete(h->db, key_of(k, text), VARVE_SYNC_OFF, NULL)
                      : varve_put(h->db, key_of(k, text), varve_slice_of(value, bytes),
                                  VARVE_SYNC_OFF, &h->now.revisions[k]);
        EXPECT(h, status == VARVE_OK);
        if (is_delete)
            h->now.revisions[k] = 0;
    }
    EXPECT(h, varve_flush(h->db, /* wait */ true) == VARVE_OK);
}

static void do_write_wide(struct history *h)
{
    const unsigned width = 1 + pick(h, KEYS);
    write_and_flush_keys(h, pick(h, KEYS - width + 1), width,
                         prng_chance(&h->prng, 50) ? DELETE_PERCENT : 0);
}

/* A small table, which often overlaps no other and can be moved. */
static void do_write_narrow(struct history *h)
{
    write_and_flush_keys(h, pick(h, KEYS - 2), /* width */ 3,
                         prng_chance(&h->prng, 15) ? DELETE_PERCENT : 0);
}

/* Deletes a few keys or many. The tombstone often stays in the memtable. */
static void do_delete_range(struct history *h)
{
    const unsigned first = pick(h, KEYS),
                   end = first + 1 + pick(h, prng_chance(&h->prng, 50) ? 5 : KEYS / 3);
    char start_text[8], end_text[8];
    (void)key_of(first, start_text);
    (void)key_of(end, end_text);
    EXPECT(h, rig_delete_range(h->db, start_text, end_text, VARVE_SYNC_OFF, NULL) == VARVE_OK);
    for (unsigned k = first; k < end && k < KEYS; k++)
        h->now.revisions[k] = 0;
}

/* Checks that a get finds the key's newest state, or damage. Returns false if it finds damage. */
static bool check_get(struct history *h, struct varve_db *db, const struct varve_snapshot *snapshot,
                      unsigned k)
{
    struct varve_value value = {0};
    char text[8];
    const enum varve_status status = varve_get(db, key_of(k, text), snapshot, &value);
    if (status_is_damage(status))
        return false;
    EXPECT(h, status == VARVE_OK || status == VARVE_NOT_FOUND);
    EXPECT(h, value.revision == (snapshot != NULL ? &h->then : &h->now)->revisions[k] ||
                  (value.revision == 0 && h->may_be_lost[k]));
    EXPECT(h, status == VARVE_NOT_FOUND || value_fits_key(value.data, k));
    varve_value_release(&value);
    return true;
}

/* A condition on any other revision than the newest must not hold. */
static void check_condition(struct history *h, unsigned k)
{
    struct varve_batch *batch = NULL;
    char text[8];
    const struct varve_check check = {.key = key_of(k, text),
                                      .kind = VARVE_CHECK_IS_NOT,
                                      .revisions = &h->now.revisions[k],
                                      .revision_count = 1};
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_check(batch, &check));
    const enum varve_status status = varve_write(h->db, batch, VARVE_SYNC_OFF, NULL);
    EXPECT(h, status == VARVE_CONFLICT || status_is_damage(status) || h->may_be_lost[k]);
    varve_batch_free(batch);
}

struct scan {
    struct varve_db *db;
    const struct varve_snapshot *snapshot;
    bool skips;
    bool is_steady; /* all reads of a sector give the same result */
};

/* Checks that the keys from `first` to before `end`, which a scan omitted, are absent or damaged.
 */
static void check_omitted_keys(struct history *h, const struct scan *scan,
                               const struct varve_iterator *it, unsigned first, unsigned end)
{
    const struct state *state = scan->snapshot != NULL ? &h->then : &h->now;
    for (unsigned k = first; k < end; k++) {
        if (state->revisions[k] == 0 || h->may_be_lost[k])
            continue;
        EXPECT(h, varve_iterator_skipped(it) > 0);
        EXPECT(h, !scan->is_steady || !check_get(h, scan->db, scan->snapshot, k));
        h->totals->skipped++;
    }
}

/* Scans a random range in a random direction, with pauses. */
static void check_scan(struct history *h, const struct scan *scan)
{
    const struct state *state = scan->snapshot != NULL ? &h->then : &h->now;
    const bool backward = prng_chance(&h->prng, 50), bounded = prng_chance(&h->prng, 50);
    unsigned first = bounded ? pick(h, KEYS) : 0;
    unsigned end = bounded ? first + 1 + pick(h, KEYS - first) : KEYS;
    char start_text[8], end_text[8];
    struct varve_iterator_options options = {.snapshot = scan->snapshot,
                                             .skip_damaged = scan->skips,
                                             .fill_cache = prng_chance(&h->prng, 30)};
    struct varve_iterator *it = NULL;
    if (bounded) {
        options.start = key_of(first, start_text);
        options.end = key_of(end, end_text);
    }
    must_ok(varve_iterator_new(scan->db, &options, &it));
    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    while (status == VARVE_OK) {
        const unsigned k = number_of(varve_iterator_key(it));
        EXPECT(h, k >= first && k < end);
        EXPECT(h, varve_iterator_revision(it) == state->revisions[k]);
        EXPECT(h, value_fits_key(varve_iterator_value(it), k));
        check_omitted_keys(h, scan, it, backward ? k + 1 : first, backward ? end : k);
        *(backward ? &end : &first) = backward ? k : k + 1;
        if (prng_chance(&h->prng, scan->is_steady ? 2 : 10)) {
            varve_iterator_pause(it);
            iterators_reclaim(&scan->db->iterators, /* all */ true);
            if (!scan->is_steady)
                empty_caches(h);
            status = varve_iterator_resume(it);
            *(backward ? &end : &first) = backward ? k + 1 : k; /* it shows the key again */
        } else {
            status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
        }
    }
    EXPECT(h, status == VARVE_END || (!scan->skips && status_is_damage(status)));
    if (status == VARVE_END)
        check_omitted_keys(h, scan, it, first, end);
    varve_iterator_free(it);
}

static void check_reads(struct history *h, bool is_steady)
{
    const struct varve_snapshot *snapshot = prng_chance(&h->prng, 30) ? h->snapshot : NULL;
    struct scan scan = {.db = h->db, .snapshot = snapshot, .skips = true, .is_steady = is_steady};
    check_scan(h, &scan);
    scan.skips = false;
    check_scan(h, &scan);
    for (unsigned k = 0; k < KEYS; k++)
        h->totals->unreadable += !check_get(h, h->db, snapshot, k);
    for (unsigned i = 0; i < 5; i++)
        check_condition(h, pick(h, KEYS));
}

static void do_read(struct history *h)
{
    check_reads(h, /* is_steady */ true);
}

/* Every n-th read from a table fails or has a changed byte, while reads and jobs run. */
static void do_flaky_reads(struct history *h)
{
    const struct fault_rule rule = {.operations = FAULT_READ,
                                    .pattern = "*.sst",
                                    .nth_call = 1 + pick(h, 5),
                                    .every = 2 + pick(h, 9),
                                    .status = prng_chance(&h->prng, 50) ? VARVE_IO : VARVE_OK,
                                    .read = FAULT_READ_DAMAGED};
    empty_caches(h);
    fault_env_set_rule(h->fault, &rule);
    check_reads(h, /* is_steady */ false);
    for (unsigned jobs = pick(h, 3); jobs > 0; jobs--)
        (void)db_step(h->db);
    fault_env_set_rule(h->fault, NULL);
    /* Until a failed compaction is retried, writes are refused if level 0 is full. */
    if (h->db->background.mu.compaction_failure != VARVE_OK) {
        background_schedule_compaction(&h->db->background);
        rig_run_jobs(h->db);
    }
}

static void table_path(uint64_t id, char path[FILENAME_BYTES_MAX])
{
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, id));
}

/* Damages a table, after gets have cached some of its blocks. */
static void do_damage(struct history *h)
{
    const struct table_list *tables = &version_now(h)->by_id;
    struct env *env = crash_env_env(h->crash);
    struct good_file *good = &h->good[pick(h, GOOD_FILES)];
    char path[FILENAME_BYTES_MAX];
    if (tables->count == 0)
        return;
    const size_t at =
        prng_chance(&h->prng, 50) ? tables->count - 1 : pick(h, (unsigned)tables->count);
    const struct manifest_table *meta = &tables->tables[at]->meta;
    for (unsigned gets = pick(h, 20); gets > 0; gets--)
        (void)check_get(h, h->db, NULL, pick(h, KEYS));
    table_path(meta->file_id, path);
    buf_clear(&good->content);
    good->id =
        env_read_file(env, path, SIZE_MAX / 2, &good->content) == VARVE_OK ? meta->file_id : 0;
    if (prng_chance(&h->prng, 10))
        (void)!env_remove(env, path); /* it may be gone already */
    for (unsigned places = 1 + pick(h, 3); places > 0; places--)
        (void)crash_env_flip_byte(h->crash, path, prng_below(&h->prng, meta->file_bytes),
                                  DAMAGE_MASK);
    if (prng_chance(&h->prng, 50))
        table_cache_suspect(h->db->tables, tables->tables[at], VARVE_CORRUPT);
}

/* Replaces a table's file by its copy, with a rename. */
static void do_restore_file(struct history *h)
{
    const struct good_file *good = &h->good[pick(h, GOOD_FILES)];
    char path[FILENAME_BYTES_MAX];
    if (version_find(version_now(h), good->id) == NULL)
        return;
    table_path(good->id, path);
    must_ok(env_replace_file(crash_env_env(h->crash), RIG_STORE, path, buf_slice(&good->content)));
}

static void do_jobs(struct history *h)
{
    if (prng_chance(&h->prng, 40))
        rig_mark_garbage(h->db, prng_next(&h->prng));
    for (unsigned jobs = 1 + pick(h, 6); jobs > 0; jobs--)
        (void)db_step(h->db);
}

static void do_idle(struct history *h)
{
    atomic_store(&h->db->core.gauges.last_commit_us, 0);
    background_request_idle_compactions(&h->db->background, /* load_bytes */ UINT64_MAX);
    for (unsigned jobs = 0; db_step(h->db); jobs++)
        EXPECT(h, jobs < 2000); /* far more than so few tables can need */
}

static void do_compact(struct history *h)
{
    const unsigned first = pick(h, KEYS), end = first + 1 + pick(h, KEYS - first);
    char start_text[8], end_text[8];
    const enum varve_status status =
        prng_chance(&h->prng, 50) ? varve_compact(h->db, /* wait */ true)
                                  : varve_compact_range(h->db, key_of(first, start_text),
                                                        key_of(end, end_text), /* wait */ true);
    EXPECT(h, status == VARVE_OK || status == VARVE_CORRUPT);
}

static void do_snapshot(struct history *h)
{
    varve_snapshot_release(h->db, h->snapshot);
    h->snapshot = NULL;
    h->then = h->now;
    if (prng_chance(&h->prng, 50))
        must_ok(varve_snapshot_acquire(h->db, &h->snapshot));
}

static void do_reopen(struct history *h)
{
    check_and_kill_store(h);
    store_open(h);
}

/* A store that is restored from a salvage backup shows no older value either. */
static void do_backup(struct history *h)
{
    struct env *env = crash_env_env(h->crash);
    struct scan scan = {.skips = true, .is_steady = true};
    char backup[32], restored[32];
    snprintf(backup, sizeof backup, "/backup-%u", h->step);
    snprintf(restored, sizeof restored, "/restored-%u", h->step);
    const enum varve_status status =
        varve_backup_create(h->db, backup, VARVE_BACKUP_SALVAGE, NULL, NULL);
    EXPECT(h, status == VARVE_OK || status_is_damage(status)); /* damage that was not known yet */
    if (status != VARVE_OK)
        return;
    EXPECT(h, backup_restore(backup, restored, env, NULL, NULL) == VARVE_OK);
    EXPECT(h, db_open(restored, &h->options, env, /* stepped */ true, &scan.db, NULL) == VARVE_OK);
    (void)!varve_compact(scan.db, /* wait */ true);
    check_scan(h, &scan);
    for (unsigned k = 0; k < KEYS; k++)
        (void)check_get(h, scan.db, NULL, k);
    db_abandon(scan.db);
    h->totals->backups++;
}

struct losses {
    struct history *h;
    bool covers[KEYS];
};

static void record_loss(void *context, const struct varve_loss *loss)
{
    struct losses *losses = context;
    EXPECT(losses->h, number_of(loss->first_key) <= number_of(loss->last_key));
    for (unsigned k = number_of(loss->first_key); k <= number_of(loss->last_key); k++)
        losses->covers[k] = true;
}

/* Keys within the reported bounds may be absent from now on. */
static void apply_losses(struct history *h, const struct losses *losses,
                         const struct varve_snapshot *snapshot, struct state *state)
{
    char text[8];
    for (unsigned k = 0; k < KEYS; k++) {
        struct varve_value value = {0};
        const enum varve_status status = varve_get(h->db, key_of(k, text), snapshot, &value);
        if (losses->covers[k] && state->revisions[k] != 0 && status == VARVE_NOT_FOUND) {
            state->discarded[k] = state->revisions[k];
            state->revisions[k] = 0;
            h->totals->discarded++;
        }
        /* A lost key may be behind damage that is not known yet, and that may heal. */
        h->may_be_lost[k] = h->may_be_lost[k] || (losses->covers[k] && status_is_damage(status));
        varve_value_release(&value);
    }
}

static void do_discard(struct history *h)
{
    struct losses losses = {.h = h}, preview = {.h = h};
    EXPECT(h, varve_discard_damaged(h->db, /* accept_data_loss */ false, record_loss, &preview) ==
                  VARVE_OK);
    const enum varve_status status =
        varve_discard_damaged(h->db, /* accept_data_loss */ true, record_loss, &losses);
    EXPECT(h, status == VARVE_OK || status == VARVE_CORRUPT);
    apply_losses(h, &losses, NULL, &h->now);
    if (h->snapshot != NULL)
        apply_losses(h, &losses, h->snapshot, &h->then);
    do_read(h);
}

static const struct action {
    void (*run)(struct history *h);
    unsigned weight;
} actions[] = {
    {do_write_wide, 15},  {do_write_narrow, 30}, {do_jobs, 10},        {do_idle, 12},
    {do_compact, 7},      {do_damage, 7},        {do_restore_file, 3}, {do_read, 6},
    {do_snapshot, 3},     {do_reopen, 2},        {do_backup, 1},       {do_flaky_reads, 4},
    {do_delete_range, 5}, {do_discard, 2},
};

static void run_random_action(struct history *h)
{
    unsigned weights = 0;
    for (size_t i = 0; i < ARRAY_COUNT(actions); i++)
        weights += actions[i].weight;
    const struct action *action = actions;
    for (unsigned roll = pick(h, weights); roll >= action->weight; action++)
        roll -= action->weight;
    action->run(h);
}

/* Begins with few tables, so that trivial moves are likely: a quarantined one above older entries
 * of its keys, and small ones around them. */
static void begin_with_few_tables(struct history *h)
{
    const unsigned first = KEYS / 4 + pick(h, KEYS / 4), width = 1 + pick(h, KEYS / 8);
    char path[FILENAME_BYTES_MAX];
    write_and_flush_keys(h, first, width, /* delete_percent */ 0);
    EXPECT(h, varve_compact(h->db, /* wait */ true) == VARVE_OK);
    write_and_flush_keys(h, first, KEYS - first, DELETE_PERCENT);
    const struct table *newest = version_now(h)->levels[0].runs[0].tables[0];
    table_path(newest->meta.file_id, path);
    EXPECT(h, crash_env_flip_byte(h->crash, path, SSTABLE_HEADER_BYTES + 1, DAMAGE_MASK));
    table_cache_suspect(h->db->tables, newest, VARVE_CORRUPT);
    write_and_flush_keys(h, KEYS - 20, /* width */ 3, /* delete_percent */ 0);
    (void)!varve_compact(h->db, /* wait */ true);
    for (unsigned rounds = 0; rounds < 3; rounds++) {
        for (unsigned tables = 1 + pick(h, 2); tables > 0; tables--)
            do_write_narrow(h);
        (prng_chance(&h->prng, 50) ? do_idle : do_compact)(h);
    }
    do_read(h);
}

/* The store has no threads, so its jobs would never overlap. This runs those of the other workers
 * at the end of a compaction or a discard, when it has installed its edit but is still running. */
static void run_other_workers(void *history, enum varve_log_level level, const char *line)
{
    struct history *h = history;
    if (strstr(line, " bytes read, ") == NULL && strstr(line, "replaced the damaged table") == NULL)
        return;
    for (unsigned jobs = pick(h, 4); jobs > 0; jobs--)
        (void)db_step(h->db);
}

static void run_history_and_check_reads(uint64_t seed, enum varve_compaction style,
                                        struct totals *totals)
{
    struct history h = {
        .seed = seed, .prng = prng_make(seed), .crash = crash_env_new(seed), .totals = totals};
    h.fault = fault_env_new(crash_env_env(h.crash));
    rig_options(&h.options);
    if (seed % 2 == 1)
        rig_options_shrink_caches(&h.options);
    if (seed % 4 < 2) /* so that tables can be moved to the last level */
        h.options.compression_bottom = h.options.compression;
    h.options.compaction = style;
    h.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    h.options.level0_trigger = 2 + pick(&h, 3);
    h.options.level_multiplier = 2 + pick(&h, 2);
    h.options.max_levels = 2 + pick(&h, VARVE_LEVELS_MAX - 1);
    h.options.bloom_bits_per_key = prng_chance(&h.prng, 20) ? pick(&h, 3) : 10;
    if (seed % 3 == 0) {
        h.options.compaction_workers = 4;
        h.options.log = run_other_workers;
        h.options.log_context = &h;
    }
    store_open(&h);
    if (prng_chance(&h.prng, 50))
        begin_with_few_tables(&h);
    bool had_quarantine = false;
    for (; h.step < STEPS; h.step++) {
        run_random_action(&h);
        EXPECT(&h, core_state(&h.db->core) == VARVE_STATE_OK);
        had_quarantine = had_quarantine || version_now(&h)->quarantined_count > 0;
    }
    do_read(&h);
    check_and_kill_store(&h);
    totals->quarantined += had_quarantine;
    EXPECT(&h, fault_env_open_handles(h.fault) == 0);
    for (size_t i = 0; i < GOOD_FILES; i++)
        buf_deinit(&h.good[i].content);
    replica_deinit(&h.replica);
    fault_env_free(h.fault);
    crash_env_free(h.crash);
}

/* Tables are damaged at random, among writes, compactions, backups and restarts. Every read must
 * give the key's newest state or an error, and no write may be refused. */
TEST_EACH(damaged_tables_never_uncover_an_older_value_or_a_deleted_key, style, compaction_styles)
{
    const uint64_t first_seed = number_from_environment("VARVE_SEED", 1);
    const uint64_t histories =
        number_from_environment("VARVE_HISTORIES", budget_choose(20, 100, 20000));
    struct totals totals = {0};

    for (uint64_t i = 0; i < histories; i++)
        run_history_and_check_reads(first_seed + i, style->compaction, &totals);

    printf("%s: %" PRIu64 " histories, %" PRIu64 " with quarantine, %" PRIu64 " moves, %" PRIu64
           " idle compactions, %" PRIu64 " salvage backups; %" PRIu64 " gets failed, scans skipped "
           "%" PRIu64 " keys, %" PRIu64 " were discarded; no older value, no deleted key\n",
           style->name, histories, totals.quarantined, totals.moves, totals.idle, totals.backups,
           totals.unreadable, totals.skipped, totals.discarded);
    /* These loose minimums show that the histories have reached each risky situation. A replay of a
     * few seeds need not. */
    if (histories >= 20) {
        ck_assert_uint_gt(totals.quarantined, histories / 2);
        ck_assert_uint_gt(totals.moves, histories);
        ck_assert_uint_gt(totals.idle, histories);
        ck_assert_uint_gt(totals.skipped, histories);
        ck_assert_uint_gt(totals.backups, 0);
        ck_assert_uint_gt(totals.discarded, 0);
    }
}

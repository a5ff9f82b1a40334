/*
 * Checks damaged stores against a model that knows which entries still have an intact block or
 * frame. A repair must recover those entries, and must report the others as lost. A repair that
 * stops at the damage must give an earlier state. VARVE_STORES sets the number of damaged stores.
 */
#include <inttypes.h>
#include <stdio.h>

#include "base/crc32c.h"
#include "base/minmax.h"
#include "budget.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "format/wal.h"
#include "must.h"
#include "repair_rig.h"
#include "suite.h"

#define LOSSES_MAX 64u
#define FILES_MAX 256u
#define TRIALS_PER_STORE 16u
/* The seed of a recorded store that has tables and several live WAL segments. */
#define STORE_WITH_TABLES_AND_WAL 2u

#define expect(t, condition)                                                                       \
    ck_assert_msg(condition, "%s: not %s\n%s", (t)->name, #condition, (t)->report)

struct loss {
    struct recorded_file file;
    uint64_t first_revision, last_revision;
    int first_key, last_key;
};

/* One damaged copy of a recorded store, with what the model knows and what a repair has reported.
 */
struct trial {
    const struct recorded_store *recorded;
    struct crash_env *disk;
    struct env *env;
    char name[200], report[8000];
    struct recorded_file damaged_files[3];
    size_t damaged_count;
    bool lacks_manifest, has_unnamed_loss, has_doubted_loss, is_uncertain, stops_at_damage;
    bool is_lost[RECORDED_WRITES];     /* indexed like recorded->entries */
    bool lacks_value[RECORDED_WRITES]; /* only the entry's value block is lost */
    struct loss losses[LOSSES_MAX], doubts[LOSSES_MAX];
    size_t loss_count, doubt_count;
};

static struct {
    unsigned damaged, unaffected, with_loss, opened, stopped, whole, lost, unnoticeable[2],
        old_manifests;
    unsigned doubted, uncertain, beyond;
} totals;

static void trial_init(struct trial *t, const struct recorded_store *recorded, uint64_t seed)
{
    *t = (struct trial){.recorded = recorded, .disk = crash_env_clone(recorded->disk)};
    t->env = crash_env_env(t->disk);
    snprintf(t->name, sizeof t->name, "seed %" PRIu64, seed);
}

static bool same_file(struct recorded_file a, struct recorded_file b)
{
    return a.kind == b.kind && a.id == b.id;
}

/* Finds the entries that the damage of this file has destroyed. */
static void note_damage_in_model(struct trial *t, struct recorded_file file)
{
    t->damaged_files[t->damaged_count++] = file;
    t->lacks_manifest = t->lacks_manifest || file.kind == FILE_MANIFEST;
    for (size_t i = 0; i < t->recorded->entry_count; i++) {
        const struct recorded_entry *e = &t->recorded->entries[i];
        if (!same_file(e->file, file))
            continue;
        const bool has_entry =
            recorded_range_is_intact(t->recorded, t->env, file, e->offset, e->end_offset);
        t->lacks_value[i] =
            has_entry && e->value_block.size != 0 &&
            !recorded_range_is_intact(t->recorded, t->env, file, e->value_block.offset,
                                      block_handle_end(e->value_block));
        t->is_lost[i] = !has_entry || t->lacks_value[i];
    }
}

static void damage_random_file(struct trial *t, enum file_kind kind, enum file_damage damage,
                               struct prng *prng)
{
    struct recorded_file file = recorded_store_damage_file(t->recorded, t->env, kind, damage, prng);
    size_t at = strlen(t->name);
    snprintf(t->name + at, sizeof t->name - at, ", damage %d to %s", damage, recorded_path(file));
    note_damage_in_model(t, file);
}

static bool is_damaged(const struct trial *t, struct recorded_file file)
{
    for (size_t i = 0; i < t->damaged_count; i++)
        if (same_file(t->damaged_files[i], file))
            return true;
    return false;
}

static void line_add(void *context, enum varve_log_level level, const char *line)
{
    struct trial *t = context;
    size_t at = strlen(t->report);
    if (level <= VARVE_LOG_WARNING)
        snprintf(t->report + at, sizeof t->report - at, "%s\n", line);
}

static int key_number(struct varve_slice key, int unbounded)
{
    return key.size > 0 ? (int)strtol((const char *)key.data, NULL, 10) : unbounded;
}

static void finding_add(void *context, const struct finding *found, const char *line)
{
    struct trial *t = context;
    line_add(t, VARVE_LOG_ERROR, line);
    const struct loss loss = {{found->kind, found->id},
                              found->first_revision,
                              found->last_revision,
                              key_number(found->first_key, -1),
                              key_number(found->last_key, RECORDED_KEYS)};
    must(t->loss_count < LOSSES_MAX && t->doubt_count < LOSSES_MAX);
    if (found->is_loss)
        t->losses[t->loss_count++] = loss;
    if (found->is_doubt)
        t->doubts[t->doubt_count++] = loss;
}

static enum varve_status repair(struct trial *t, struct env *env, enum repair_mode mode)
{
    const struct repair_options options = {
        .mode = mode, .stop_at_damage = t->stops_at_damage, .found = finding_add, .context = t};
    struct repair_result result;
    t->loss_count = t->doubt_count = 0;
    t->report[0] = '\0';
    enum varve_status status = store_repair(env, RIG_STORE, &options, &result, NULL);
    t->is_uncertain = result.is_uncertain;
    return status;
}

/* True if the reported loss includes entry `e`. Segment ids are not compared: if several segments
 * are lost together, the report names only one of them. */
static bool loss_covers(const struct loss *loss, const struct recorded_entry *e)
{
    return loss->file.kind == e->file.kind &&
           (e->file.kind == FILE_WAL || loss->file.id == e->file.id) &&
           e->revision >= loss->first_revision && e->revision <= loss->last_revision &&
           (int)e->key >= loss->first_key && (int)e->key <= loss->last_key;
}

/* True if the end of the manifest is intact, so that it may still name the live segments. */
static bool has_manifest_end(const struct trial *t)
{
    struct recorded_file file = {FILE_MANIFEST, 0};
    struct env_file_info info = {0};
    must_ok(store_check_current(&t->recorded->files, &file.id, NULL));
    must_ok(env_info(t->recorded->files.env, recorded_path(file), &info));
    return recorded_range_is_intact(t->recorded, t->env, file, info.size_bytes - 16,
                                    info.size_bytes);
}

/*
 * True if no file shows that this lost entry ever existed. Either it was at the end of an unsealed
 * segment, or its table is gone together with every record that names the table.
 */
static bool is_unnoticeable(const struct trial *t, size_t at)
{
    const struct recorded_store *recorded = t->recorded;
    struct recorded_file file = recorded->entries[at].file;
    struct env_file_info info = {0};
    for (size_t i = file.kind == FILE_WAL ? at : 0; i < recorded->entry_count; i++)
        if (!t->is_lost[i] && (file.kind == FILE_WAL || same_file(recorded->entries[i].file, file)))
            return false;
    if (file.kind == FILE_TABLE)
        return t->is_uncertain && !recorded_table_is_referenced(recorded, t->env, file.id);
    /* If the manifest's tail is lost too, it looks like an earlier crash. */
    if (t->lacks_manifest && !t->is_uncertain)
        return true;
    if (t->lacks_manifest && !has_manifest_end(t))
        return false;
    return manifest_state_sealed_length(&recorded->state, file.id) == 0 &&
           env_info(t->env, recorded_path(file), &info) == VARVE_OK &&
           info.size_bytes >= WAL_BYTES_MIN;
}

/*
 * Checks that the report names each lost entry that was the newest of its key, unless another file
 * has a copy. It must name no intact entry, except as the bound of a loss.
 */
static void expect_report_names_exactly_the_losses(struct trial *t,
                                                   const bool is_current[RECORDED_KEYS])
{
    for (size_t i = 0; i < t->recorded->entry_count; i++) {
        const struct recorded_entry *e = &t->recorded->entries[i];
        bool is_named = false, is_newest = t->is_lost[i];
        for (const struct loss *loss = t->losses; loss < t->losses + t->loss_count; loss++) {
            bool is_bound = (int)e->key == loss->first_key || (int)e->key == loss->last_key;
            is_named = is_named || loss_covers(loss, e);
            expect(t, t->is_lost[i] || is_bound || !loss_covers(loss, e));
        }
        for (size_t j = 0; is_newest && j < t->recorded->entry_count; j++)
            is_newest = t->recorded->entries[j].key != e->key ||
                        t->recorded->entries[j].revision <= e->revision;
        if (is_newest && !is_named && !is_current[e->key]) {
            for (size_t j = 0; j < t->doubt_count; j++)
                is_named = is_named || loss_covers(&t->doubts[j], e);
            expect(t, is_named || is_unnoticeable(t, i));
            *(is_named ? &t->has_doubted_loss : &t->has_unnamed_loss) = true;
        }
    }
}

/*
 * True if a compaction replaced this table, and a later table is gone together with every record
 * that names it. The data is lost, and the report can only name it by the compaction's inputs.
 */
static bool is_input_of_lost_table(const struct trial *t, struct recorded_file input)
{
    const struct version *version = t->recorded->state.version;
    struct env_file_info info = {0};
    if (!t->lacks_manifest || input.kind != FILE_TABLE || version_find(version, input.id) != NULL)
        return false;
    for (const struct recorded_file *file = t->damaged_files;
         file < t->damaged_files + t->damaged_count; file++)
        if (file->kind == FILE_TABLE && file->id > input.id &&
            env_info(t->env, recorded_path(*file), &info) == VARVE_NOT_FOUND &&
            !recorded_table_is_referenced(t->recorded, t->env, file->id))
            return true;
    return false;
}

/*
 * Checks that each reported loss is in a damaged file, or in a table that was unfinished when the
 * store was killed.
 */
static void expect_no_false_loss(struct trial *t)
{
    for (const struct loss *loss = t->losses; loss < t->losses + t->loss_count; loss++) {
        bool has_entry = false;
        for (size_t i = 0; i < t->recorded->entry_count; i++) {
            struct recorded_entry e = t->recorded->entries[i];
            if (t->lacks_manifest && loss->file.kind == FILE_WAL)
                e.file = loss->file; /* it is unknown whether the segment was flushed */
            has_entry = has_entry || (t->is_lost[i] && loss_covers(loss, &e));
        }
        bool is_unfinished = loss->file.kind == FILE_TABLE &&
                             loss->file.id == t->recorded->files.scan.id_max &&
                             version_find(t->recorded->state.version, loss->file.id) == NULL;
        expect(t, has_entry || is_unfinished || is_input_of_lost_table(t, loss->file) ||
                      (is_damaged(t, loss->file) &&
                       (loss->last_revision == UINT64_MAX || t->lacks_manifest)));
    }
}

/* True if the store was killed after a compaction, before LIVE was updated, and then lost both its
 * manifest and an input of that compaction. Repair then treats the remaining inputs as live, so
 * keys that the lost input had deleted may come back. */
static bool lacks_input(const struct trial *t)
{
    struct live_list live = {0};
    struct buf bytes = {0};
    bool lacks = false;
    if (env_read_file(t->env, RIG_STORE "/LIVE", LIVE_LIST_BYTES_MAX, &bytes) == VARVE_OK)
        must_ok(live_list_decode(buf_slice(&bytes), &live));
    for (const struct recorded_file *file = t->damaged_files;
         file < t->damaged_files + t->damaged_count; file++)
        lacks = lacks || (file->kind == FILE_TABLE && file->id < t->recorded->files.scan.id_max &&
                          version_find(t->recorded->state.version, file->id) == NULL &&
                          !live_list_excludes(&live, file->id));
    buf_deinit(&bytes);
    return lacks;
}

/*
 * Checks that the key reflects its last write. If that write is lost, an earlier one is allowed,
 * but none older than the key's newest intact entry. An entry that lacks only its value deletes the
 * key. Returns true if the key reflects its last write.
 */
static bool expect_key(struct trial *t, unsigned key, const struct varve_value *value)
{
    const struct recorded_store *recorded = t->recorded;
    uint64_t whole = 0, lost = 0, emptied = 0;
    for (size_t i = 0; i < recorded->entry_count; i++) {
        uint64_t *newest = t->is_lost[i] ? &lost : &whole;
        if (recorded->entries[i].key == key && *newest < recorded->entries[i].revision)
            *newest = recorded->entries[i].revision;
        if (recorded->entries[i].key == key && t->lacks_value[i])
            emptied = max_u64(emptied, recorded->entries[i].revision);
    }
    bool is_last = value == NULL, is_earlier = value == NULL && (whole == 0 || emptied > whole);
    for (const struct recorded_entry *w = recorded->writes;
         w < recorded->writes + recorded->write_count; w++)
        if (w->key == key) {
            is_last = w->deletes ? value == NULL : value != NULL && value->revision == w->revision;
            is_earlier = is_earlier || (is_last && w->revision >= max_u64(whole, emptied));
        }
    expect(t, is_last || (is_earlier && (lost > whole || (t->lacks_manifest && lacks_input(t)))));
    expect(t, value == NULL ||
                  varve_slice_compare(value->data, recorded_value(key, value->revision)) == 0);
    if (value != NULL) {
        const struct varve_attributes given = recorded_attributes(value->revision);
        const uint64_t modified_ms = value->attributes.modified_at_ms;
        expect(t, value->attributes.expires_at_ms == given.expires_at_ms);
        expect(t,
               given.modified_at_ms != 0 ? modified_ms == given.modified_at_ms : modified_ms != 0);
    }
    return is_last;
}

static bool is_in_damaged_table(const struct trial *t, unsigned key)
{
    for (size_t i = 0; i < t->damaged_count; i++) {
        const struct table *table =
            version_find(t->recorded->state.version, t->damaged_files[i].id);
        if (t->damaged_files[i].kind == FILE_TABLE && table == NULL && t->lacks_manifest)
            return true; /* a truncated manifest still names replaced tables */
        if (t->damaged_files[i].kind == FILE_TABLE && table != NULL &&
            (int)key >= key_number(table_smallest(table), 0) &&
            (int)key <= key_number(table_largest(table), 0))
            return true;
    }
    return false;
}

enum repair_state { REPAIRED, NOT_REPAIRED };

/* Checks all keys against the model, and that a new write gets a higher revision than all earlier
 * ones. Then abandons `db`. If it was not repaired, reads of damaged tables may fail. */
static void expect_content(struct trial *t, struct varve_db *db, enum repair_state state,
                           bool ret_is_current[RECORDED_KEYS])
{
    uint64_t revision = 0;
    for (unsigned key = 0; key < RECORDED_KEYS; key++) {
        struct varve_value value = {0};
        enum varve_status status = varve_get(db, recorded_key(key), NULL, &value);
        bool refused =
            state == NOT_REPAIRED && status == VARVE_CORRUPT && is_in_damaged_table(t, key);
        expect(t, refused || status == VARVE_OK || status == VARVE_NOT_FOUND);
        ret_is_current[key] = refused || expect_key(t, key, status == VARVE_OK ? &value : NULL);
        varve_value_release(&value);
    }
    must_ok(varve_delete(db, recorded_key(0), VARVE_SYNC_OFF, &revision));
    expect(t, revision > t->recorded->writes[t->recorded->write_count - 1].revision);
    db_abandon(db);
}

struct sums {
    uint32_t of[FILES_MAX];
    size_t count;
};

static void sum_add(void *context, const char *path, struct varve_slice content)
{
    struct sums *sums = context;
    must(sums->count < FILES_MAX);
    if (strstr(path, ".tmp") == NULL)
        sums->of[sums->count++] = crc32c_extend(0, content.data, content.size);
}

/* Repairs the store on `disk`, checks its files and keys after a power cut, and frees `disk`. The
 * repair must preserve the content of each original file somewhere on the disk. */
static void repair_and_expect_intact_entries(struct trial *t, struct crash_env *disk,
                                             struct env *env, bool ret_is_current[RECORDED_KEYS])
{
    struct sums before = {0}, after = {0};
    expect(t, repair(t, env, REPAIR_ACCEPT_LOSS) == VARVE_OK);
    expect(t, crash_env_open_handles(disk) == 0);
    struct crash_env *durable = crash_env_copy_after_power_cut(disk, 0, CRASH_LOSE_UNSYNCED);
    crash_env_each_file(t->disk, sum_add, &before);
    crash_env_each_file(durable, sum_add, &after);
    for (size_t i = 0; i < before.count; i++)
        expect(t, memmem(after.of, sizeof after.of, &before.of[i], sizeof before.of[i]) != NULL);
    expect(t, store_verify(crash_env_env(durable), RIG_STORE, NULL, NULL, NULL, NULL) == VARVE_OK);
    expect_content(t, rig_open(crash_env_env(durable), NULL), REPAIRED, ret_is_current);
    crash_env_free(durable);
    crash_env_free(disk);
}

/* True if a file of this kind is damaged. */
static bool has_damaged(const struct trial *t, enum file_kind kind)
{
    for (size_t i = 0; i < t->damaged_count; i++)
        if (t->damaged_files[i].kind == kind)
            return true;
    return false;
}

/* Recovery mode missing-tables opens the store whatever happened to its tables. */
static void expect_opened_without_tables(struct trial *t, struct env *env)
{
    bool is_current[RECORDED_KEYS];
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    rig_options(&options);
    options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    options.log = line_add;
    options.log_context = t;
    snprintf(t->report, sizeof t->report, "missing-tables:\n");
    if (rig_try_open(env, &options, &db, &error) != VARVE_OK) {
        line_add(t, VARVE_LOG_ERROR, error.text);
        expect(t, t->lacks_manifest || has_damaged(t, FILE_CURRENT) || has_damaged(t, FILE_WAL));
        expect(t, strstr(error.text, "varve-tool repair") != NULL);
        return;
    }

    totals.opened++;
    expect_content(t, db, NOT_REPAIRED, is_current);
    t->loss_count = t->doubt_count = 0;
    expect_report_names_exactly_the_losses(t, is_current); /* an open may lose nothing noticeable */
}

/* Returns the latest revision at which the recorded store had exactly the content of `db`, or -1.
 */
static int64_t find_revision_with_this_content(const struct recorded_store *recorded,
                                               struct varve_db *db)
{
    uint64_t found[RECORDED_KEYS] = {0}, then[RECORDED_KEYS] = {0}; /* revisions; 0: absent */
    for (unsigned key = 0; key < RECORDED_KEYS; key++) {
        struct varve_value value = {0};
        enum varve_status status = varve_get(db, recorded_key(key), NULL, &value);
        must(status == VARVE_OK || status == VARVE_NOT_FOUND);
        found[key] = value.revision;
        varve_value_release(&value);
    }

    int64_t latest = memcmp(found, then, sizeof then) == 0 ? 0 : -1;
    const struct recorded_entry *end = recorded->writes + recorded->write_count;
    for (const struct recorded_entry *w = recorded->writes; w < end; w++) {
        then[w->key] = w->deletes ? 0 : w->revision;
        const bool ends_batch = w + 1 == end || w[1].revision != w->revision;
        if (ends_batch && memcmp(found, then, sizeof then) == 0)
            latest = (int64_t)w->revision;
    }
    return latest;
}

/* A repair that stops at the damage gives an earlier state, with all writes before the first lost
 * one. It may refuse only if more than the log is damaged. */
static void repair_to_earlier_state_and_check(struct trial *t, struct env *env)
{
    t->stops_at_damage = true;
    const enum varve_status status = repair(t, env, REPAIR_ACCEPT_LOSS);
    t->stops_at_damage = false;
    if (status == VARVE_INVALID) {
        expect(t, t->lacks_manifest || has_damaged(t, FILE_CURRENT) || has_damaged(t, FILE_TABLE));
        return;
    }
    expect(t, status == VARVE_OK);

    struct varve_db *db = rig_open(env, NULL);
    const int64_t revision = find_revision_with_this_content(t->recorded, db);
    db_abandon(db);
    expect(t, revision >= 0);

    uint64_t first_lost = UINT64_MAX;
    for (size_t i = 0; i < t->recorded->entry_count; i++)
        if (t->is_lost[i])
            first_lost = min_u64(first_lost, t->recorded->entries[i].revision);
    for (size_t i = 0; !t->lacks_manifest && i < t->recorded->write_count; i++) {
        const uint64_t written = t->recorded->writes[i].revision;
        expect(t, written >= first_lost || written <= (uint64_t)revision);
    }
    if (t->loss_count > 0)
        totals.stopped++;
}

/* True if the manifest was truncated at the end of a record, so that it looks intact. */
static bool has_old_manifest(const struct trial *t)
{
    const struct store_files files = {.env = t->env, .dir = RIG_STORE};
    struct recorded_file file = {FILE_MANIFEST, 0};
    struct manifest_state state = {0};
    struct manifest_replay replay = {.state = &state};
    uint64_t torn_offset = 0;
    must_ok(manifest_state_init(&state));
    must_ok(store_check_current(&t->recorded->files, &file.id, NULL));
    enum varve_status status = store_check_manifest(&files, file.id, &replay, &torn_offset, NULL);
    manifest_replay_deinit(&replay);
    manifest_state_deinit(&state);
    return status == VARVE_OK && torn_offset == UINT64_MAX &&
           !recorded_range_is_intact(t->recorded, t->env, file, 0, RECORDED_VALUE_BYTES);
}

/*
 * True for the rare damage under "What a repair cannot know" in engine/repair/README.md for which
 * the model has no expectation.
 */
static bool is_beyond_repair(const struct trial *t)
{
    const struct recorded_store *recorded = t->recorded;

    /* A segment's salt is lost together with its first frame. */
    const struct recorded_file file = t->damaged_files[0];
    return t->damaged_count == 2 && file.kind == FILE_WAL && same_file(file, t->damaged_files[1]) &&
           !recorded_range_is_intact(recorded, t->env, file, WAL_HEADER_SALT,
                                     WAL_HEADER_SALT + 8) &&
           !recorded_range_is_intact(recorded, t->env, file, WAL_HEADER_BLOCK_BYTES,
                                     WAL_HEADER_BLOCK_BYTES + RECORDED_VALUE_BYTES);
}

/*
 * Repairs a store whose manifest was truncated at the end of a record, without the trial's other
 * damage. Files replaced after that record look lost (see "Repair" in engine/repair/README.md), but
 * all data must be there.
 */
static void repair_old_manifest_and_expect_all_data(struct trial *t)
{
    bool is_current[RECORDED_KEYS];
    struct crash_env *copy = crash_env_clone(t->recorded->disk);
    for (size_t i = 0; i < t->damaged_count; i++) {
        struct env_file_info info = {0};
        const char *path = recorded_path(t->damaged_files[i]);
        if (t->damaged_files[i].kind == FILE_MANIFEST && env_info(t->env, path, &info) == VARVE_OK)
            crash_env_truncate_file(copy, path, info.size_bytes);
    }
    crash_env_free(t->disk);
    t->disk = crash_env_clone(copy);
    memset(t->is_lost, 0, sizeof t->is_lost);
    memset(t->lacks_value, 0, sizeof t->lacks_value);
    repair_and_expect_intact_entries(t, copy, crash_env_env(copy), is_current);
    totals.old_manifests++;
}

/* A dry run must change nothing, and foretell the report. The repair must keep each intact entry
 * and report each lost one. Then other copies are opened without a repair, and repaired with
 * --stop-at-damage. */
static void repair_and_compare_with_model(struct trial *t)
{
    bool is_current[RECORDED_KEYS];
    struct sums before = {0}, after = {0};
    crash_env_each_file(t->disk, sum_add, &before);
    expect(t, repair(t, t->env, REPAIR_DRY_RUN) == VARVE_OK);
    crash_env_each_file(t->disk, sum_add, &after);
    expect(t, memcmp(&before, &after, sizeof before) == 0);
    char *foretold = must_strdup(t->report);
    struct crash_env *copy = crash_env_clone(t->disk);
    repair_and_expect_intact_entries(t, copy, crash_env_env(copy), is_current);
    ck_assert_str_eq(t->report, foretold);
    expect_report_names_exactly_the_losses(t, is_current);
    expect_no_false_loss(t);
    totals.unnoticeable[t->lacks_manifest] += t->has_unnamed_loss;
    totals.doubted += t->has_doubted_loss && !t->has_unnamed_loss;
    totals.uncertain += t->is_uncertain;
    expect(t, !t->is_uncertain || t->lacks_manifest);
    *(foretold[0] != '\0' ? &totals.damaged : &totals.unaffected) += 1;
    totals.with_loss += t->loss_count > 0;
    for (size_t i = 0; i < t->recorded->entry_count; i++)
        *(t->is_lost[i] ? &totals.lost : &totals.whole) += 1;
    free(foretold);

    copy = crash_env_clone(t->disk);
    expect_opened_without_tables(t, crash_env_env(copy));
    crash_env_free(copy);

    copy = crash_env_clone(t->disk);
    repair_to_earlier_state_and_check(t, crash_env_env(copy));
    crash_env_free(copy);
}

/* Builds the store of this seed. Half of its copies get one damaged file, and the others two. */
static void damage_copies_and_compare_repairs_with_model(uint64_t seed)
{
    static const enum file_kind kinds[] = {FILE_TABLE, FILE_WAL,      FILE_MANIFEST, FILE_TABLE,
                                           FILE_WAL,   FILE_MANIFEST, FILE_CURRENT,  FILE_LIVE};
    const size_t kinds_before_manifest = 2, kinds_before_live = COUNT_OF(kinds) - 1;
    struct recorded_store *recorded = recorded_store_new(seed);
    struct prng prng = prng_make(~seed);
    for (unsigned i = 0; i < TRIALS_PER_STORE; i++) {
        struct trial t;
        trial_init(&t, recorded, seed);
        enum file_kind kind = kinds[i % COUNT_OF(kinds)];
        damage_random_file(&t, kind, (enum file_damage)prng_below(&prng, DAMAGE_KINDS), &prng);
        /* LIVE and the manifest are never both damaged: only they say which files are obsolete. */
        const size_t second_kinds = kind == FILE_LIVE ? kinds_before_manifest : kinds_before_live;
        if (i >= TRIALS_PER_STORE / 2)
            damage_random_file(&t, kinds[prng_below(&prng, second_kinds)],
                               (enum file_damage)prng_below(&prng, DAMAGE_KINDS), &prng);
        if (is_beyond_repair(&t))
            totals.beyond++;
        else if (has_old_manifest(&t))
            repair_old_manifest_and_expect_all_data(&t);
        else
            repair_and_compare_with_model(&t);
        crash_env_free(t.disk);
    }
    recorded_store_free(recorded);
}

static void print_totals(void)
{
    printf("stores: %u repaired, %u of them with loss; %u more needed no repair; %u opened "
           "without a repair; %u returned to an earlier state\n"
           "entries: %u whole, %u lost\n"
           "loss without a trace: %u stores with a cut unsealed log, %u without their manifest\n",
           totals.damaged, totals.with_loss, totals.unaffected, totals.opened, totals.stopped,
           totals.whole, totals.lost, totals.unnoticeable[0], totals.unnoticeable[1]);
    printf("%u without a usable manifest; in %u of them a loss is named only as possible\n",
           totals.uncertain, totals.doubted);
    printf("%u more with a manifest cut after a record: only their content was compared\n",
           totals.old_manifests);
    printf("%u were left out, since a repair cannot know what they have lost\n", totals.beyond);
}

/* Each seed builds a random store, and damages one or two files in each of its copies. The model
 * knows which entries still have an intact block or frame. */
TEST(repair_keeps_every_intact_entry_and_reports_every_lost_one)
{
    const uint64_t stores = number_from_environment("VARVE_STORES", budget_choose(30, 120, 20000));

    for (uint64_t seed = number_from_environment("VARVE_SEED", 1); totals.damaged < stores; seed++)
        damage_copies_and_compare_repairs_with_model(seed);

    print_totals();
}

struct known_seed {
    const char *name;
    uint64_t seed;
};

static const struct known_seed limits[] = {
    {"zeros at the end of the WAL, and damage in the middle of the manifest", 138030},
    {"salt and first frame of a segment lost", 202016},
};

/* With each of these seeds, one copy meets a case of "What a repair cannot know" in
 * engine/repair/README.md. */
TEST_EACH(the_model_knows_the_limits_of_a_repair, limit, limits)
{
    damage_copies_and_compare_repairs_with_model(limit->seed);
}

static const struct known_seed outdated_manifests[] = {
    {"cut after a record, back to a spare segment", 206086},
    {"torn, back to a truncated spare segment", 218082},
};

/* With each of these seeds, one copy gets such a manifest. */
TEST_EACH(an_outdated_manifest_whose_files_all_exist_is_noticed, manifest, outdated_manifests)
{
    damage_copies_and_compare_repairs_with_model(manifest->seed);
}

static const struct recorded_entry *
last_entry_of_sealed_segments(const struct recorded_store *store)
{
    const struct recorded_entry *last = &store->entries[store->entry_count - 1];
    while (last->file.id == store->state.last_segment && last->file.kind == FILE_WAL)
        last--;
    must(last->file.kind == FILE_WAL);
    return last;
}

/* The header of the damaged frame is intact, so its sequence is known. The reported loss must
 * include that frame, not end before it. */
TEST(damaged_last_frame_of_a_segment_is_reported_as_lost)
{
    struct recorded_store *recorded = recorded_store_new(STORE_WITH_TABLES_AND_WAL);
    const struct recorded_entry *last = last_entry_of_sealed_segments(recorded);
    const uint64_t in_its_payload = last->end_offset - 1;
    const uint64_t in_next_sync_marker = last->end_offset + WAL_FRAME_SEGMENT;
    struct trial t;
    trial_init(&t, recorded, STORE_WITH_TABLES_AND_WAL);

    must(crash_env_flip_byte(t.disk, recorded_path(last->file), in_its_payload, 1));
    must(crash_env_flip_byte(t.disk, recorded_path(last->file), in_next_sync_marker, 1));
    note_damage_in_model(&t, last->file);

    repair_and_compare_with_model(&t);
    must_ok(repair(&t, t.env, REPAIR_DRY_RUN));
    expect(&t, t.loss_count == 1 && loss_covers(t.losses, last));
    crash_env_free(t.disk);
    recorded_store_free(recorded);
}

/* Nothing of a sealed segment is left, not even its header. The intact records of the manifest
 * still show that the segment was in use. The model demands that each lost entry is reported. */
TEST(zeroed_segment_is_reported_as_lost_even_if_the_manifest_is_damaged)
{
    enum { LAST_RECORDS_BYTES = 400, STEP_BYTES = 40 };
    static const uint8_t zeros[WAL_BYTES_MIN];
    struct recorded_store *recorded = recorded_store_new(STORE_WITH_TABLES_AND_WAL);
    const struct recorded_file segment = {FILE_WAL, recorded->state.first_live_segment};
    struct recorded_file manifest = {.kind = FILE_MANIFEST};
    struct env_file_info info = {0};
    must(segment.id < recorded->state.last_segment); /* so it is sealed */
    must_ok(store_check_current(&recorded->files, &manifest.id, NULL));
    must_ok(env_info(recorded->files.env, recorded_path(manifest), &info));

    /* What the repair knows of the segment depends on which of the last records is lost. */
    for (uint64_t from_end = 1; from_end < LAST_RECORDS_BYTES; from_end += STEP_BYTES) {
        struct trial t;
        trial_init(&t, recorded, from_end);
        must_ok(env_replace_file(t.env, RIG_STORE, recorded_path(segment),
                                 varve_slice_of(zeros, sizeof zeros)));
        note_damage_in_model(&t, segment);
        must(crash_env_flip_byte(t.disk, recorded_path(manifest), info.size_bytes - from_end, 1));
        note_damage_in_model(&t, manifest);

        repair_and_compare_with_model(&t);
        crash_env_free(t.disk);
    }
    recorded_store_free(recorded);
}

/* Returns true if the first repair has finished before the power cut. */
static bool expect_second_repair_works_after_power_cut(struct trial *t, uint64_t operations)
{
    const uint64_t operations_min = 20; /* a loose bound, to show that the repair has had work */
    bool is_current[RECORDED_KEYS];
    struct crash_env *disk = crash_env_clone(t->disk);
    crash_env_cut_power_after(disk, crash_env_operations(disk) + operations);
    const bool has_finished = repair(t, crash_env_env(disk), REPAIR_ACCEPT_LOSS) == VARVE_OK;
    expect(t, has_finished ? operations > operations_min : crash_env_has_lost_power(disk));

    for (enum crash_loss loss = CRASH_KEEP_UNSYNCED; loss <= CRASH_LOSE_SOME_UNSYNCED; loss++) {
        struct crash_env *image = crash_env_copy_after_power_cut(disk, operations, loss);
        repair_and_expect_intact_entries(t, image, crash_env_env(image), is_current);
    }
    crash_env_free(disk);
    return has_finished;
}

static void expect_second_repair_works_after_full_disk(struct trial *t, uint64_t operations)
{
    const struct fault_rule full = {.operations =
                                        FAULT_WRITE | FAULT_SYNC | FAULT_MAKE_DIR | FAULT_RENAME,
                                    .nth_call = operations + 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE,
                                    .short_write = true};
    bool is_current[RECORDED_KEYS];
    struct crash_env *disk = crash_env_clone(t->disk);
    struct fault_env *fault = fault_env_new(crash_env_env(disk));
    fault_env_set_rule(fault, &full);
    enum varve_status status = repair(t, fault_env_env(fault), REPAIR_ACCEPT_LOSS);
    expect(t, status == (fault_env_selected_calls(fault) > 0 ? VARVE_NO_SPACE : VARVE_OK));
    fault_env_free(fault);

    repair_and_expect_intact_entries(t, disk, crash_env_env(disk), is_current);
}

static const struct manifest_fate {
    const char *name;
    bool is_missing;
} manifest_fates[] = {{"with manifest", .is_missing = false}, {"without", .is_missing = true}};

/* A first repair is interrupted after each number of file operations in turn. A second one must
 * then recover every intact entry, and keep every original file somewhere on the disk. */
TEST_EACH(repair_can_be_repeated_after_a_power_cut_or_a_full_disk, manifest, manifest_fates)
{
    const uint64_t stride = budget_choose(5, 1, 1), in_first_block = SSTABLE_HEADER_BYTES + 9;
    struct recorded_store *recorded = recorded_store_new(STORE_WITH_TABLES_AND_WAL);
    const struct recorded_file table = recorded->entries[0].file;
    struct prng prng = prng_make(1);
    struct trial t;
    trial_init(&t, recorded, STORE_WITH_TABLES_AND_WAL);
    must(crash_env_flip_byte(t.disk, recorded_path(table), in_first_block, 1));
    note_damage_in_model(&t, table);
    if (manifest->is_missing)
        damage_random_file(&t, FILE_MANIFEST, DAMAGE_REMOVE, &prng);

    bool has_finished = false;
    for (uint64_t operations = budget_offset(stride); !has_finished; operations += stride) {
        has_finished = expect_second_repair_works_after_power_cut(&t, operations);
        expect_second_repair_works_after_full_disk(&t, operations);
    }
    crash_env_free(t.disk);
    recorded_store_free(recorded);
}

/* A compaction drops a put and its tombstone, but the table with the put stays on the disk, as if a
 * reader had pinned it. Then the manifest is lost. Returns the disk. */
static struct crash_env *store_with_deleted_key_in_obsolete_table_and_no_manifest(void)
{
    const char *first_table = RIG_STORE "/000002.sst";
    struct crash_env *disk = crash_env_new(1);
    struct env *env = crash_env_env(disk);
    struct varve_db *db = rig_open(env, NULL);
    rig_put(db, "key", "value", VARVE_SYNC_ON);
    rig_flush(db);
    must_ok(env_link(env, first_table, "/kept"));
    must_ok(varve_delete(db, varve_slice_str("key"), VARVE_SYNC_ON, NULL));
    rig_compact_fully(db);
    db_abandon(db);
    must_ok(env_link(env, "/kept", first_table));
    must_ok(env_remove(env, RIG_STORE "/manifest-000001"));
    return disk;
}

/* A compaction has dropped the tombstone. Only the file LIVE says that the table is obsolete. */
TEST(repair_without_a_manifest_keeps_a_key_deleted_that_an_obsolete_table_has)
{
    struct crash_env *disk = store_with_deleted_key_in_obsolete_table_and_no_manifest();
    struct trial t = {.env = crash_env_env(disk)};

    ck_ok(repair(&t, t.env, REPAIR_LOSSLESS));

    struct varve_db *db = rig_open(t.env, NULL);
    rig_expect_absent(db, "key");
    must_ok(varve_close(db));
    crash_env_free(disk);
}

/* A compaction has dropped the tombstone. Only the file LIVE says that the table is obsolete. */
TEST(repair_without_manifest_and_live_file_warns_that_deleted_keys_may_be_back)
{
    struct crash_env *disk = store_with_deleted_key_in_obsolete_table_and_no_manifest();
    struct trial t = {.env = crash_env_env(disk)};
    must_ok(env_remove(t.env, RIG_STORE "/LIVE"));

    ck_ok(repair(&t, t.env, REPAIR_LOSSLESS));

    struct varve_db *db = rig_open(t.env, NULL);
    rig_expect_value(db, "key", "value");
    expect(&t, strstr(t.report, "deleted keys") != NULL);
    must_ok(varve_close(db));
    crash_env_free(disk);
}

/* Store time, by which keys expire, is recorded in the manifest, in WAL frames and in tables. An
 * empty store without its manifest has none of these. */
TEST(repair_takes_store_time_from_the_wall_clock_if_no_file_has_it)
{
    struct crash_env *disk = crash_env_new(1);
    struct trial t = {.env = crash_env_env(disk)};
    must_ok(varve_close(rig_open(t.env, NULL)));
    must_ok(env_remove(t.env, RIG_STORE "/manifest-000001"));

    must_ok(repair(&t, t.env, REPAIR_LOSSLESS));

    struct varve_db *db = rig_open(t.env, NULL);
    ck_assert_uint_ge(db->versions.manifest.mu.state.store_time_ms, env_wall_ms(t.env));
    must_ok(varve_close(db));
    crash_env_free(disk);
}

/* A repair ignores the tables that the file LIVE excludes. When a compaction writes LIVE, a flush
 * may have allocated a table id that is not in the manifest yet. */
TEST(live_file_does_not_exclude_a_table_that_is_still_being_written)
{
    struct crash_env *disk = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(disk), NULL);
    struct live_list list = {0};
    struct buf bytes = {0};
    uint64_t unfinished = 0;
    must_ok(live_list_writer_new_table(&db->versions.live, &db->versions.manifest, &unfinished));

    /* The flush of this tombstone takes the next id. The compaction drops it, and writes LIVE. */
    const uint64_t obsolete = unfinished + 1;
    must_ok(varve_delete(db, varve_slice_str("key"), VARVE_SYNC_ON, NULL));
    rig_compact_fully(db);
    must_ok(varve_close(db));

    must_ok(env_read_file(crash_env_env(disk), RIG_STORE "/LIVE", LIVE_LIST_BYTES_MAX, &bytes));
    must_ok(live_list_decode(buf_slice(&bytes), &list));
    ck_assert(!live_list_excludes(&list, unfinished));
    ck_assert(live_list_excludes(&list, obsolete));
    buf_deinit(&bytes);
    crash_env_free(disk);
}

static struct fault_env *with_fault(struct crash_env *disk, const struct fault_rule *rule)
{
    struct fault_env *fault = fault_env_new(crash_env_env(disk));
    fault_env_set_rule(fault, rule);
    return fault;
}

static const struct unreadable {
    const char *name;
    enum file_kind kind;
} unreadables[] = {{"table", FILE_TABLE}, {"WAL segment", FILE_WAL}};

/* Reads of each sector of one file fail in turn. That must not end the repair: it has to recover
 * the entries of all other sectors, and to name the file in its report. */
TEST_EACH(repair_treats_an_unreadable_sector_as_damage, unreadable, unreadables)
{
    enum { SECTOR_BYTES = 4096 };
    struct recorded_store *recorded = recorded_store_new(STORE_WITH_TABLES_AND_WAL);
    /* The list of entries begins with the tables, and ends with the WAL. */
    const size_t entry = unreadable->kind == FILE_TABLE ? 0 : recorded->entry_count - 1;
    const struct recorded_file file = recorded->entries[entry].file;
    char *name = must_strdup(strrchr(recorded_path(file), '/') + 1);
    struct env_file_info info = {0};
    bool is_current[RECORDED_KEYS];
    must(file.kind == unreadable->kind);
    must_ok(env_info(recorded->files.env, recorded_path(file), &info));

    for (uint64_t sector = 0; sector < info.size_bytes; sector += SECTOR_BYTES) {
        const struct fault_rule bad_sector = {.operations = FAULT_READ,
                                              .pattern = name,
                                              .nth_call = 1,
                                              .is_permanent = true,
                                              .status = VARVE_IO,
                                              .offset = sector,
                                              .end_offset = sector + SECTOR_BYTES};
        struct trial t;
        trial_init(&t, recorded, sector);
        struct fault_env *for_model = with_fault(t.disk, &bad_sector);
        t.env = fault_env_env(for_model);
        note_damage_in_model(&t, file);

        struct crash_env *copy = crash_env_clone(t.disk);
        struct fault_env *for_repair = with_fault(copy, &bad_sector);
        repair_and_expect_intact_entries(&t, copy, fault_env_env(for_repair), is_current);
        expect_report_names_exactly_the_losses(&t, is_current);
        expect(&t, strstr(t.report, name) != NULL);
        fault_env_free(for_repair);

        if (file.kind == FILE_WAL) { /* the same with --stop-at-damage */
            copy = crash_env_clone(t.disk);
            for_repair = with_fault(copy, &bad_sector);
            repair_to_earlier_state_and_check(&t, fault_env_env(for_repair));
            expect(&t, strstr(t.report, name) != NULL);
            fault_env_free(for_repair);
            crash_env_free(copy);
        }
        fault_env_free(for_model);
        crash_env_free(t.disk);
    }
    free(name);
    recorded_store_free(recorded);
}

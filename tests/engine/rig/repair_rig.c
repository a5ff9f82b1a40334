/*
 * The rig locates entries through the manifest and the table indexes, which a repair cannot rely
 * on.
 */
#include "repair_rig.h"

#include <stdio.h>
#include <stdlib.h>

#include "engine/table/table_open.h"
#include "engine/wal/replay_reader.h"
#include "fault_env.h"
#include "format/live_list.h"
#include "format/manifest_log.h"
#include "must.h"
#include "os/memory/pages.h"
#include "stored.h"

#define FILE_BYTES_MAX ((size_t)16 << 20)
#define FAR_FUTURE_MS 4000000000000u /* in the year 2096 */

/* A store is written in rounds, with a flush between them. The last two seldom wait for it and run
 * no other jobs, so several WAL segments may stay live. */
#define ROUNDS 10u
#define ROUNDS_WITH_JOBS 8u
#define ROUND_MS 10000u

struct varve_slice recorded_key(unsigned key)
{
    static char text[16];
    snprintf(text, sizeof text, "%03u-key", key);
    return varve_slice_str(text);
}

struct varve_slice recorded_value(unsigned key, uint64_t revision)
{
    static uint8_t bytes[RECORDED_VALUE_BYTES];
    struct prng prng = prng_make(revision * RECORDED_KEYS + key);
    /* One value in a hundred may be large. Only half of each is random, so that it compresses. */
    size_t size = (size_t)prng_below(&prng, prng_below(&prng, 100) == 0 ? sizeof bytes : 150);
    memset(bytes, (int)(key % 3), size);
    prng_bytes(&prng, bytes, size / 2);
    return varve_slice_of(bytes, size);
}

const char *recorded_path(struct recorded_file file)
{
    static char path[FILENAME_BYTES_MAX];
    must_ok(filename_path(path, RIG_STORE, file.kind, file.id));
    return path;
}

struct varve_attributes recorded_attributes(uint64_t revision)
{
    return (struct varve_attributes){.expires_at_ms =
                                         revision % 5 == 0 ? FAR_FUTURE_MS + revision % 1000 : 0,
                                     .modified_at_ms = revision % 2 == 0 ? revision : 0};
}

/*
 * Puts or deletes the key, and records the write in the recorded store. A third of the deletes are
 * written as puts that expire before the next round of write_in_rounds.
 */
static void write_one(struct recorded_store *recorded, struct varve_db *db, unsigned key,
                      bool deletes)
{
    const struct varve_snapshot *now = NULL;
    must_ok(varve_snapshot_acquire(db, &now));
    uint64_t revision = varve_snapshot_revision(now) + 1;
    varve_snapshot_release(db, now);
    struct varve_attributes attributes = recorded_attributes(revision);
    if (deletes)
        attributes.expires_at_ms = varve_expiry_after_ms(db, ROUND_MS / 2);
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    if (deletes && revision % 3 != 0)
        must_ok(varve_batch_delete(batch, recorded_key(key)));
    else
        must_ok(varve_batch_put_with(batch, recorded_key(key), recorded_value(key, revision),
                                     &attributes));
    must_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
    recorded->writes[recorded->write_count++] =
        (struct recorded_entry){.key = key, .revision = revision, .deletes = deletes};
    db_idle(db);
}

/* Opens a store with random options, and records random writes to it. Returns it still open. */
static struct varve_db *write_in_rounds(struct recorded_store *recorded, struct env *env,
                                        struct prng *prng)
{
    struct varve_options options;
    rig_options(&options);
    options.compaction = (enum varve_compaction)prng_below(prng, VARVE_COMPACTION_LEVELED + 1);
    options.compression = (enum varve_compression)prng_below(prng, VARVE_COMPRESSION_ZSTD + 1);
    options.compression_bottom =
        (enum varve_compression)prng_below(prng, VARVE_COMPRESSION_ZSTD + 1);
    options.bloom_bits_per_key = prng_chance(prng, 20) ? 0 : 10;
    options.block_restart_interval = (size_t)prng_between(prng, 1, 16);
    struct varve_db *db = rig_open(env, &options);
    const struct varve_snapshot *snapshot = NULL;
    if (prng_chance(prng, 50))
        rig_enable_change_feed(db);
    for (unsigned round = 0; round < ROUNDS; round++) {
        if (round > 0)
            must_ok(varve_flush(db, /* wait */ round < ROUNDS_WITH_JOBS || prng_chance(prng, 30)));
        if (round < ROUNDS_WITH_JOBS && prng_chance(prng, 25))
            must_ok(varve_compact(db, /* wait */ true));
        while (round < ROUNDS_WITH_JOBS && db_step(db))
            continue;
        if (round == 3 && prng_chance(prng, 30)) {
            db_abandon(db);
            db = rig_open(env, &options);
        }
        if (round == 6)
            must_ok(varve_snapshot_acquire(db, &snapshot));
        unsigned first = (unsigned)prng_below(prng, RECORDED_KEYS / 2);
        for (uint64_t i = prng_between(prng, 20, RECORDED_WRITES / ROUNDS); i > 0; i--)
            write_one(recorded, db, first + (unsigned)prng_below(prng, RECORDED_KEYS / 2),
                      prng_chance(prng, 30));
        crash_env_pass_ms(recorded->disk, ROUND_MS);
    }
    varve_snapshot_release(db, snapshot);
    return db;
}

/* Returns the disk of a store that has ended in a way which the seed selects. */
static struct crash_env *write_store_and_copy_disk(struct recorded_store *recorded, uint64_t seed)
{
    struct prng prng = prng_make(seed);
    struct crash_env *disk = recorded->disk = crash_env_new(seed);
    struct fault_env *fault = fault_env_new(crash_env_env(disk));
    const struct fault_rule obsolete_files_stay = {
        .operations = FAULT_REMOVE, .pattern = "0*", .nth_call = 1, .every = 3, .status = VARVE_IO};
    fault_env_set_rule(fault, prng_chance(&prng, 70) ? &obsolete_files_stay : NULL);
    struct varve_db *db = write_in_rounds(recorded, fault_env_env(fault), &prng);
    enum { KILLED_IN_COMPACTION, CLOSED, KILLED, ENDINGS };
    const uint64_t ending = seed % ENDINGS;
    if (ending == KILLED_IN_COMPACTION) {
        crash_env_cut_power_after(disk, crash_env_operations(disk) + prng_below(&prng, 70));
        must(varve_compact(db, /* wait */ true) == VARVE_OK || crash_env_has_lost_power(disk));
    }
    if (ending == CLOSED)
        must_ok(varve_close(db));
    struct crash_env *image = crash_env_copy_after_power_cut(disk, seed, CRASH_KEEP_UNSYNCED);
    if (ending != CLOSED)
        db_abandon(db);
    fault_env_free(fault);
    crash_env_free(disk);
    return image;
}

static void record_entry(struct recorded_store *recorded, uint64_t revision,
                         struct recorded_file file, uint64_t offset, uint64_t end_offset)
{
    size_t i = 0;
    while (recorded->writes[i].revision != revision)
        must(++i < recorded->write_count);
    struct recorded_entry *entry = &recorded->entries[recorded->entry_count++];
    *entry = recorded->writes[i];
    entry->file = file;
    entry->offset = offset;
    entry->end_offset = end_offset;
}

static void record_table_entries(struct recorded_store *recorded, const struct manifest_table *meta)
{
    struct sstable_reader *reader = NULL;
    struct block_iterator it = {0};
    must_ok(table_open(recorded->files.env, RIG_STORE, meta, &reader, NULL));
    for (size_t i = 0; i < sstable_reader_index(reader)->count; i++) {
        struct block_handle at = sstable_index_handle(sstable_reader_index(reader), i);
        uint8_t *data = NULL;
        size_t size = 0;
        must_ok(sstable_reader_read_block(reader, at, &data, &size));
        must_ok(block_iterator_init(&it, varve_slice_of(data, size)));
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it)) {
            record_entry(recorded, entry_tag_sequence(entry_key_tag(it.base.key)),
                         (struct recorded_file){FILE_TABLE, meta->file_id}, at.offset,
                         block_handle_end(at));
            const struct put put = stored_put_decode(it.base.key, it.base.value);
            recorded->entries[recorded->entry_count - 1].value_block =
                value_block_handle(&put.reference);
        }
        buffer_free(data);
    }
    block_iterator_deinit(&it);
    sstable_reader_free(reader);
}

static void record_segment_entries(struct recorded_store *recorded, uint64_t id)
{
    const struct recorded_file file = {FILE_WAL, id};
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    must_ok(wal_reader_open(&reader, recorded->files.env, recorded_path(file), id,
                            /* sealed_length */ 0, NULL));
    while (wal_reader_next(&reader, &frame) == VARVE_OK)
        if (frame.batch_count > 0)
            record_entry(recorded, frame.first_sequence, file, frame.offset, frame.end_offset);
    wal_reader_close(&reader);
}

struct recorded_store *recorded_store_new(uint64_t seed)
{
    struct recorded_store *recorded = must_calloc(1, sizeof *recorded);
    struct manifest_replay replay = {.state = &recorded->state};
    uint64_t manifest_id = 0, torn_offset = 0;
    recorded->disk = write_store_and_copy_disk(recorded, seed);
    recorded->files = (struct store_files){.env = crash_env_env(recorded->disk), .dir = RIG_STORE};
    must_ok(store_scan_read(recorded->files.env, RIG_STORE, &recorded->files.scan));
    must_ok(manifest_state_init(&recorded->state));
    must_ok(store_check_current(&recorded->files, &manifest_id, NULL));
    must_ok(store_check_manifest(&recorded->files, manifest_id, &replay, &torn_offset, NULL));
    manifest_replay_deinit(&replay);
    for (size_t i = 0; i < recorded->state.version->by_id.count; i++)
        record_table_entries(recorded, &recorded->state.version->by_id.tables[i]->meta);
    for (uint64_t id = recorded->state.first_live_segment; id <= recorded->state.last_segment; id++)
        record_segment_entries(recorded, id);
    return recorded;
}

void recorded_store_free(struct recorded_store *recorded)
{
    manifest_state_deinit(&recorded->state);
    store_scan_deinit(&recorded->files.scan);
    crash_env_free(recorded->disk);
    free(recorded);
}

static uint64_t id_choose(const struct id_list *list, struct prng *prng)
{
    return list->ids[prng_below(prng, list->count)];
}

/* Picks a random file of this kind, usually a live one. */
static struct recorded_file file_choose(const struct recorded_store *recorded, enum file_kind kind,
                                        struct prng *prng)
{
    const struct store_scan *scan = &recorded->files.scan;
    if (kind == FILE_CURRENT || kind == FILE_LIVE)
        return (struct recorded_file){kind, 0};
    if (kind == FILE_MANIFEST)
        return (struct recorded_file){kind, id_choose(&scan->manifests, prng)};
    for (int tries = prng_chance(prng, 90) ? 50 : 0; tries > 0; tries--) {
        struct recorded_file file = recorded->entries[prng_below(prng, recorded->entry_count)].file;
        if (file.kind == kind)
            return file;
    }
    return (struct recorded_file){
        kind, id_choose(kind == FILE_WAL ? &scan->segments : &scan->tables, prng)};
}

/*
 * Picks a random offset. Favours both ends of the file, because a uniform choice would rarely hit
 * the small headers, indexes and footers.
 */
static size_t offset_choose(size_t size, struct prng *prng)
{
    const size_t head_bytes = 48, tail_bytes = 500;
    if (size < tail_bytes || prng_chance(prng, 60))
        return (size_t)prng_below(prng, size);
    return (size_t)(prng_chance(prng, 40) ? prng_below(prng, head_bytes)
                                          : size - 1 - prng_below(prng, tail_bytes));
}

struct recorded_file recorded_store_damage_file(const struct recorded_store *recorded,
                                                struct env *env, enum file_kind kind,
                                                enum file_damage damage, struct prng *prng)
{
    struct recorded_file file = file_choose(recorded, kind, prng), from = file;
    struct buf bytes = {0};
    if (damage == DAMAGE_OVERWRITE)
        from = file_choose(recorded, kind == FILE_WAL ? kind : FILE_TABLE, prng);
    enum varve_status status = env_read_file(env, recorded_path(from), FILE_BYTES_MAX, &bytes);
    must(status == VARVE_OK || status == VARVE_NOT_FOUND);
    if (bytes.size > 0) {
        size_t at = offset_choose(bytes.size, prng), size = (size_t)prng_between(prng, 1, 3000);
        if (damage == DAMAGE_FLIP_BIT)
            bytes.data[at] ^= (uint8_t)(1u << prng_below(prng, 8));
        else if (damage == DAMAGE_WRITE_ZEROS)
            memset(bytes.data + at, 0, size < bytes.size - at ? size : bytes.size - at);
        else if (damage == DAMAGE_TRUNCATE)
            bytes.size = at;
        else if (damage == DAMAGE_DUPLICATE && file.id != 0)
            file.id += 100; /* an id that so small a store has not used yet */
        else if (damage == DAMAGE_DUPLICATE)
            file.kind = kind == FILE_LIVE ? FILE_LIVE_TEMPORARY : FILE_CURRENT_TEMPORARY;
        must_ok(damage == DAMAGE_REMOVE
                    ? env_remove(env, recorded_path(file))
                    : env_replace_file(env, RIG_STORE, recorded_path(file), buf_slice(&bytes)));
    }
    must_ok(env_sync_dir(env, RIG_STORE));
    buf_deinit(&bytes);
    return file;
}

/* `context` points to a table id. Sets the id to 0 if the edit adds that table. */
static enum varve_status edit_search(void *context, const struct manifest_edit *edit)
{
    uint64_t *id = context;
    for (size_t i = 0; i < edit->added_count; i++)
        *id = edit->added[i].file_id == *id ? 0 : *id;
    return VARVE_OK;
}

static void ignore_gap(void *context, uint64_t offset, uint64_t size)
{
    (void)context;
    (void)offset;
    (void)size;
}

bool recorded_table_is_referenced(const struct recorded_store *recorded, struct env *env,
                                  uint64_t table_id)
{
    struct recorded_file file = {FILE_MANIFEST, 0};
    struct live_list live = {0};
    struct buf bytes = {0};
    bool is_listed = env_read_file(env, RIG_STORE "/LIVE", FILE_BYTES_MAX, &bytes) == VARVE_OK &&
                     live_list_decode(buf_slice(&bytes), &live) == VARVE_OK &&
                     table_id < live.next_file_id;
    buf_deinit(&bytes);
    must_ok(store_check_current(&recorded->files, &file.id, NULL));
    enum varve_status status = manifest_read_around_damage(
        env, recorded_path(file), file.id, edit_search, ignore_gap, &table_id, NULL);
    must(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_NOT_FOUND);
    return is_listed || table_id == 0;
}

bool recorded_range_is_intact(const struct recorded_store *recorded, struct env *env,
                              struct recorded_file file, uint64_t offset, uint64_t end_offset)
{
    static uint8_t bytes[2][2 * RECORDED_VALUE_BYTES];
    size_t sizes[2] = {0};
    must(end_offset - offset <= sizeof bytes[0]);
    for (size_t i = 0; i < 2; i++) {
        struct env_file *open = NULL;
        if (env_open(i == 0 ? recorded->files.env : env, recorded_path(file), 0, &open) != VARVE_OK)
            return false;
        enum varve_status status =
            env_file_read(open, offset, bytes[i], (size_t)(end_offset - offset), &sizes[i]);
        must_ok(env_file_close(open));
        if (status != VARVE_OK)
            return false;
    }
    return sizes[0] == sizes[1] && memcmp(bytes[0], bytes[1], sizes[0]) == 0;
}

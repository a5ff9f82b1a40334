/* The first open converts a store of format 1 or 2. Whatever goes wrong during that, the result is
 * either the old store or the new one, with all of its content. */
#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "budget.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "format/manifest_log.h"
#include "format/wal.h"
#include "golden.h"
#include "suite.h"

static const struct golden stores[] = {
    {"format-1/closed", 1}, {"format-1/killed", 1}, {"format-2/closed", 2}, {"format-2/killed", 2}};
static const struct golden killed_stores[] = {{"format-1/killed", 1}, {"format-2/killed", 2}};

/* These files are in all of `stores`. */
#define MANIFEST RIG_STORE "/manifest-000001"
#define OLDEST_TABLE RIG_STORE "/000003.sst"
#define LAST_FLUSHED_TABLE RIG_STORE "/000005.sst"
/* In `killed_stores`, this segment has the last two rounds. */
#define LIVE_SEGMENT RIG_STORE "/000004.wal"

/* True for a preallocated or recycled segment, whose first frame doesn't have the segment's ID. */
static bool is_spare_segment(const char *path, struct varve_slice content)
{
    return strstr(path, ".wal") != NULL &&
           fixed64_decode(content.data + WAL_HEADER_BLOCK_BYTES + WAL_FRAME_SEGMENT) !=
               fixed64_decode(content.data + WAL_HEADER_SEGMENT);
}

static void file_add_to_digest(void *digest, const char *path, struct varve_slice content)
{
    /* A failed rename of CURRENT leaves the new manifest behind, which any build ignores. */
    const bool has_data = strstr(path, ".sst") != NULL || strstr(path, ".wal") != NULL ||
                          strcmp(path, MANIFEST) == 0 || strcmp(path, RIG_STORE "/CURRENT") == 0 ||
                          strcmp(path, RIG_STORE "/LIVE") == 0;
    if (has_data && !is_spare_segment(path, content))
        *(uint64_t *)digest += hash_mix(hash_slice(varve_slice_str(path)) ^ hash_slice(content));
}

/* Returns a hash of the names and the content of all files that have data. */
static uint64_t digest_of(struct crash_env *disk)
{
    uint64_t digest = 0;
    crash_env_each_file(disk, file_add_to_digest, &digest);
    return digest;
}

/* Opens the store, which may fail, and then kills it. Returns the status of the open. */
static enum varve_status open_and_kill(struct env *env, struct varve_error *ret_error)
{
    struct varve_db *db = NULL;
    const enum varve_status status = rig_try_open(env, NULL, &db, ret_error);
    if (status == VARVE_OK)
        db_abandon(db);
    return status;
}

static void expect_text(const struct varve_error *error, const char *part)
{
    ck_assert_msg(strstr(error->text, part) != NULL, "%s", error->text);
}

TEST_EACH(conversion_survives_power_cut_at_every_step, store, stores)
{
    static const enum crash_loss losses[] = {CRASH_LOSE_UNSYNCED, CRASH_KEEP_UNSYNCED,
                                             CRASH_LOSE_SOME_UNSYNCED, CRASH_LOSE_SOME_UNSYNCED};
    struct crash_env *original = golden_load(store, RIG_STORE);
    uint64_t seed = number_from_environment("VARVE_SEED", 1), step = 0;

    for (bool was_cut = true; was_cut; step++) {
        struct crash_env *disk = crash_env_clone(original);
        crash_env_cut_power_after(disk, crash_env_operations(disk) + step);
        const enum varve_status status = open_and_kill(crash_env_env(disk), NULL);
        was_cut = crash_env_has_lost_power(disk);
        ck_assert(was_cut || status == VARVE_OK);

        for (size_t i = 0; i < COUNT_OF(losses); i++) {
            struct crash_env *image = crash_env_copy_after_power_cut(disk, seed++, losses[i]);
            golden_expect_store(crash_env_env(image), store);
            crash_env_free(image);
        }
        crash_env_free(disk);
    }

    const unsigned tables = 3, steps_per_table = 4; /* create, write, sync, remove the old one */
    ck_assert_uint_gt(step, tables * steps_per_table);
    crash_env_free(original);
}

TEST_EACH(conversion_survives_failure_of_every_file_operation, store, stores)
{
    struct crash_env *original = golden_load(store, RIG_STORE);

    bool has_failed = true;
    for (uint64_t call = 1; has_failed; call++) {
        struct crash_env *disk = crash_env_clone(original);
        struct fault_env *fault = fault_env_new(crash_env_env(disk));
        const struct fault_rule rule = {FAULT_ANY, .nth_call = call, .status = VARVE_IO};
        fault_env_set_rule(fault, &rule);

        struct varve_error error = {0};
        const enum varve_status status = open_and_kill(fault_env_env(fault), &error);
        has_failed = fault_env_selected_calls(fault) > 0;

        ck_assert(status == VARVE_OK || error.text[0] != '\0');
        ck_assert_uint_eq(fault_env_open_handles(fault), 0);
        golden_expect_store(crash_env_env(disk), store);
        fault_env_free(fault);
        crash_env_free(disk);
    }
    crash_env_free(original);
}

/* Limits the disk to its current content plus `free_bytes`. */
static void disk_leave_free(struct crash_env *disk, uint64_t free_bytes)
{
    const uint64_t plenty = UINT64_C(1) << 30;
    crash_env_set_capacity(disk, plenty);
    crash_env_set_capacity(disk, plenty - crash_env_free_bytes(disk) + free_bytes);
}

/* The disk gets a little more room for each attempt, so that each new file hits the limit. */
TEST_EACH(full_disk_leaves_old_store_intact, store, stores)
{
    struct crash_env *disk = golden_load(store, RIG_STORE);
    const uint64_t digest = digest_of(disk);
    struct varve_error error = {0};

    unsigned failures = 0;
    for (;; failures++) {
        disk_leave_free(disk, failures * CRASH_SECTOR_BYTES);
        const enum varve_status status = open_and_kill(crash_env_env(disk), &error);
        if (status == VARVE_OK)
            break;
        ck_status(status, VARVE_NO_SPACE);
        expect_text(&error, "the old store is intact, so make room");
        ck_assert_uint_eq(digest_of(disk), digest);
    }

    ck_assert_uint_gt(failures, 0);
    crash_env_set_capacity(disk, 0); /* unlimited */
    golden_expect_store(crash_env_env(disk), store);
    crash_env_free(disk);
}

/* A supervisor that kills a slow start again and again must not fill the disk. */
TEST_EACH(interrupted_attempts_do_not_accumulate_tables, store, stores)
{
    struct crash_env *disk = golden_load(store, RIG_STORE);
    const unsigned old_tables = rig_count_files(crash_env_env(disk), RIG_STORE, ".sst");
    const uint64_t steps = 12; /* enough for some of the tables, but not for the commit */

    for (unsigned attempt = 0; attempt < 10; attempt++) {
        crash_env_cut_power_after(disk, crash_env_operations(disk) + steps);
        ck_status(open_and_kill(crash_env_env(disk), NULL), VARVE_IO);
        struct crash_env *image = crash_env_copy_after_power_cut(disk, 1, CRASH_KEEP_UNSYNCED);
        crash_env_free(disk);
        disk = image;
    }

    const unsigned tables = rig_count_files(crash_env_env(disk), RIG_STORE, ".sst");
    ck_assert_uint_gt(tables, old_tables);
    ck_assert_uint_le(tables, 2 * old_tables + 1); /* one is made from the WAL */
    golden_expect_store(crash_env_env(disk), store);
    crash_env_free(disk);
}

/* Checks that an open with these options reports corruption, and leaves the files as they are. */
static void expect_rejected_as_corrupt(struct crash_env *disk, const struct varve_options *options)
{
    const uint64_t digest = digest_of(disk);
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    ck_status(rig_try_open(crash_env_env(disk), options, &db, &error), VARVE_CORRUPT);
    expect_text(&error, "varve-tool repair");
    ck_assert_uint_eq(digest_of(disk), digest);
}

TEST_EACH(missing_table_is_rejected_in_any_recovery_mode, store, stores)
{
    struct crash_env *disk = golden_load(store, RIG_STORE);
    must_ok(env_remove(crash_env_env(disk), LAST_FLUSHED_TABLE));
    struct varve_options options;
    rig_options(&options);

    expect_rejected_as_corrupt(disk, &options);
    options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    expect_rejected_as_corrupt(disk, &options);

    crash_env_free(disk);
}

/* The conversion removes the tables that the manifest doesn't list, which would lose their data if
 * the manifest were outdated. */
TEST_EACH(truncated_manifest_loses_no_data, store, stores)
{
    struct crash_env *original = golden_load(store, RIG_STORE);
    struct buf manifest = {0};
    golden_read_file(store, "manifest-000001", &manifest);

    for (size_t end = MANIFEST_HEADER_BYTES; end < manifest.size;) {
        struct crash_env *disk = crash_env_clone(original);
        must(crash_env_truncate_file(disk, MANIFEST, end));
        if (store_verify(crash_env_env(disk), RIG_STORE, NULL, NULL, NULL, NULL) == VARVE_OK)
            golden_expect_store(crash_env_env(disk), store);
        else
            expect_rejected_as_corrupt(disk, NULL);
        crash_env_free(disk);

        const uint32_t payload_bytes = fixed32_decode(manifest.data + end + sizeof(uint32_t));
        end += MANIFEST_RECORD_HEADER_BYTES + payload_bytes;
    }
    buf_deinit(&manifest);
    crash_env_free(original);
}

/* The closed store has flushed its last two rounds to this table. In the killed one, whose WAL
 * loses those rounds here, the table is the only sign that the manifest is outdated. */
TEST(unlisted_old_table_proves_manifest_outdated)
{
    struct crash_env *disk = golden_load(&(struct golden){"format-1/killed", 1}, RIG_STORE);
    struct env *env = crash_env_env(disk);
    struct buf table = {0}, segment = {0};
    golden_read_file(&(struct golden){"format-1/closed", 1}, "000007.sst", &table);
    must_ok(env_replace_file(env, RIG_STORE, RIG_STORE "/000007.sst", buf_slice(&table)));
    must_ok(env_read_file(env, LIVE_SEGMENT, SIZE_MAX / 2, &segment));
    memset(segment.data + WAL_HEADER_BLOCK_BYTES, 0, segment.size - WAL_HEADER_BLOCK_BYTES);
    must_ok(env_replace_file(env, RIG_STORE, LIVE_SEGMENT, buf_slice(&segment)));

    expect_rejected_as_corrupt(disk, NULL);

    buf_deinit(&table);
    buf_deinit(&segment);
    crash_env_free(disk);
}

/* Repairs the store, and returns the number of losses. */
static uint64_t repair(struct crash_env *disk)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    struct repair_result result;
    ck_ok(store_repair(crash_env_env(disk), RIG_STORE, &options, &result, NULL));
    return result.losses;
}

/* Checks that the store has some keys, and only entries that one of the rounds has written. */
static void expect_only_golden_entries(struct crash_env *disk, const struct golden *store)
{
    struct model found = {0}, written = {0};
    struct varve_db *db = rig_open(crash_env_env(disk), NULL);
    must_ok(rig_try_read(db, NULL, &found));
    must_ok(varve_close(db));

    size_t matches = 0;
    for (unsigned round = 1; round <= GOLDEN_ROUNDS; round++) {
        golden_write_round(NULL, &written, round, store->format);
        for (size_t i = 0; i < found.count; i++) {
            const struct model_entry *entry = found.entries[i];
            const struct model_entry *original = model_get(&written, entry->key);
            matches += entry->revision == round && original != NULL &&
                       varve_slice_compare(entry->value, original->value) == 0;
        }
    }
    ck_assert_uint_gt(found.count, 0);
    ck_assert_uint_eq(matches, found.count);
    model_deinit(&found);
    model_deinit(&written);
}

/* The filter and the properties of an old table are never read, so a change there is harmless. */
TEST_EACH(damaged_table_is_rejected_until_repaired, store, stores)
{
    struct crash_env *original = golden_load(store, RIG_STORE);
    const uint64_t stride = budget_choose(211, 53, 1);
    unsigned lossy = 0;

    for (uint64_t offset = budget_offset(stride);; offset += stride) {
        struct crash_env *disk = crash_env_clone(original);
        if (!crash_env_flip_byte(disk, OLDEST_TABLE, offset, 0x10)) {
            crash_env_free(disk);
            break;
        }
        if (store_verify(crash_env_env(disk), RIG_STORE, NULL, NULL, NULL, NULL) != VARVE_OK)
            expect_rejected_as_corrupt(disk, NULL);

        if (repair(disk) == 0) {
            golden_expect_store(crash_env_env(disk), store);
        } else {
            expect_only_golden_entries(disk, store);
            lossy++;
        }
        crash_env_free(disk);
    }

    ck_assert_uint_gt(lossy, 0);
    crash_env_free(original);
}

/* Without the header, only the frames' checksums tell their layout. */
TEST_EACH(repair_reads_segment_without_header, store, killed_stores)
{
    struct crash_env *disk = golden_load(store, RIG_STORE);
    for (uint64_t offset = 0; offset < WAL_HEADER_END; offset++)
        must(crash_env_flip_byte(disk, LIVE_SEGMENT, offset, 0xa5));

    ck_assert_uint_eq(repair(disk), 0);

    golden_expect_store(crash_env_env(disk), store);
    crash_env_free(disk);
}

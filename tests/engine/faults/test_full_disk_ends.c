/*
 * A store runs out of space while its clients continue to write. Once there is space it accepts
 * writes again, and the failed attempts leave no files behind.
 */
#include <dirent.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include <varve/varve.h>

#include "engine/db.h"
#include "fault_env.h"
#include "must.h"
#include "os/sync.h"
#include "suite.h"
#include "tmpdir.h"

#define WRITES_UNDER_FAULT 300
#define WRITES_UNTIL_RECOVERY_MAX 6000 /* tries are 2 ms apart; guards against a hang */
#define TRIES_UNTIL_REMOVED_MAX 10000

struct rig {
    struct tmpdir dir;
    struct fault_env *fault;
    struct varve_db *db;
    struct varve_batch *batch;
    struct varve_write_receiver receiver;
    _Atomic int delivered;
    unsigned next_key;
};

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    struct rig *rig = (struct rig *)(void *)((char *)receiver - offsetof(struct rig, receiver));
    must(list->next == NULL);
    atomic_store(&rig->delivered, 1);
}

static void rig_init(struct rig *rig)
{
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_bytes = 64 << 10;
    options.max_memtables = 2;
    *rig = (struct rig){.receiver.deliver = deliver};
    tmpdir_make(&rig->dir);
    rig->fault = fault_env_new(env_posix());
    must_ok(varve_batch_new(&rig->batch));
    must_ok(db_open(tmpdir_path(&rig->dir, "store"), &options, fault_env_env(rig->fault), false,
                    &rig->db, NULL));
}

static void rig_deinit(struct rig *rig)
{
    ck_assert_int_eq(varve_close(rig->db), VARVE_OK);
    varve_batch_free(rig->batch);
    fault_env_free(rig->fault);
    tmpdir_remove(&rig->dir);
}

/* Submits one put asynchronously, as an event loop does, and waits for its result. */
static enum varve_status put(struct rig *rig)
{
    static const char value[1000];
    char key[32];
    struct varve_write_request request = {.batch = rig->batch, .receiver = &rig->receiver};

    snprintf(key, sizeof key, "k%08u", rig->next_key++);
    varve_batch_clear(rig->batch);
    must_ok(varve_batch_put(rig->batch, varve_slice_str(key), varve_slice_of(value, sizeof value)));
    request.sync = VARVE_SYNC_OFF;
    atomic_store(&rig->delivered, 0);
    enum varve_status status = varve_write_async(rig->db, &request);
    if (status != VARVE_OK)
        return status;
    while (!atomic_load(&rig->delivered))
        sleep_us(20);
    return request.status;
}

static size_t files_count(const struct rig *rig, const char *part)
{
    size_t count = 0;
    DIR *dir = opendir(tmpdir_path(&rig->dir, "store"));
    must(dir != NULL);
    for (const struct dirent *entry = readdir(dir); entry != NULL; entry = readdir(dir))
        count += strstr(entry->d_name, part) != NULL;
    closedir(dir);
    return count;
}

static void fill_under(struct rig *rig, const struct fault_rule *rule, enum varve_status expected)
{
    size_t refused = 0;
    fault_env_set_rule(rig->fault, rule);
    for (unsigned i = 0; i < WRITES_UNDER_FAULT; i++) {
        enum varve_status status = put(rig);
        ck_assert_msg(status == VARVE_OK || status == expected, "%s", varve_status_name(status));
        refused += status == expected;
    }
    ck_assert_uint_gt(refused, 0);
    fault_env_set_rule(rig->fault, NULL);
}

/*
 * Tries a put, a flush and a compaction. After a failure, non-blocking writes are refused until a
 * blocking attempt has succeeded. So each of the three calls may be refused once more after another
 * one has succeeded.
 */
static enum varve_status try_all(struct rig *rig)
{
    enum varve_status status = put(rig);
    if (status == VARVE_OK)
        status = varve_flush(rig->db, true);
    if (status == VARVE_OK)
        status = varve_compact(rig->db, true);
    ck_assert_msg(status == VARVE_OK || status == VARVE_NO_SPACE, "%s", varve_status_name(status));
    return status;
}

static void write_until_recovery(struct rig *rig)
{
    unsigned tries = 0;
    while (try_all(rig) != VARVE_OK) {
        ck_assert_uint_lt(++tries, WRITES_UNTIL_RECOVERY_MAX);
        sleep_us(2000);
    }
}

/* Checks that only the live tables and one manifest remain. Polls, because a background job removes
 * replaced tables a little later. */
static void expect_no_leftovers(struct rig *rig)
{
    struct varve_stats stats = {0};
    varve_stats_read(rig->db, &stats);
    for (unsigned tries = 0; files_count(rig, ".sst") != stats.tables; tries++) {
        ck_assert_uint_lt(tries, TRIES_UNTIL_REMOVED_MAX);
        sleep_us(2000);
    }
    ck_assert_uint_eq(files_count(rig, "manifest-"), 1);
}

TEST(flushes_continue_once_there_is_space)
{
    struct rig rig;
    const struct fault_rule rule = {.operations = FAULT_OPEN,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE};
    rig_init(&rig);
    fill_under(&rig, &rule, VARVE_NO_SPACE);
    write_until_recovery(&rig);
    expect_no_leftovers(&rig);
    rig_deinit(&rig);
}

TEST(manifest_continues_once_there_is_space)
{
    struct rig rig;
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE};
    rig_init(&rig);
    fill_under(&rig, &rule, VARVE_NO_SPACE);
    write_until_recovery(&rig);
    expect_no_leftovers(&rig);
    rig_deinit(&rig);
}

TEST(read_only_store_refuses_compactions)
{
    struct rig rig;
    const struct fault_rule rule = {
        .operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1, .status = VARVE_IO};
    rig_init(&rig);
    ck_assert_int_eq(put(&rig), VARVE_OK);
    ck_assert_int_eq(varve_flush(rig.db, true), VARVE_OK);
    fault_env_set_rule(rig.fault, &rule);
    ck_assert_int_eq(
        varve_put(rig.db, varve_slice_str("k"), varve_slice_str("v"), VARVE_SYNC_ON, NULL),
        VARVE_OUTCOME_UNKNOWN);
    ck_assert_int_eq(varve_compact(rig.db, true), VARVE_READ_ONLY);
    ck_assert_int_eq(varve_close(rig.db), VARVE_READ_ONLY);
    varve_batch_free(rig.batch);
    fault_env_free(rig.fault);
    tmpdir_remove(&rig.dir);
}

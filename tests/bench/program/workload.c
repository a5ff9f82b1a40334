/*
 * Without a rate an operation is timed from the end of the previous one. Its time therefore
 * includes generating the key and the value, which is the same for all stores, and each operation
 * reads the clock only once. Even one clock read is too costly for a step of a scan, so only one
 * step in SCAN_TIMED_STEP is timed.
 */
#include "workload.h"

#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "os/clock.h"
#include "process.h"

#define FILLSYNC_SHARE 1000 /* a synced write takes about as long as this many unsynced ones */
#define FILLSYNC_OPS_MIN 1000
#define QUIET_NS ((uint64_t)10000000000) /* 10 s without a write: compactions are done */
#define QUIET_POLL_NS 200000000
#define QUIET_WAIT_MAX_NS ((uint64_t)1800000000000) /* half an hour */
#define IDLE_US 30000         /* background work uses the disk far more often than this */
#define HOT_SHARE 100         /* 1 / HOT_SHARE of the keys are hot */
#define TABLE_PROBE_STEP 5000 /* a third of the keys in one of LevelDB's tables, at default sizes */
#define LATEST_STEPS 20       /* steps back after the seek in scanlatest */
#define SCAN_TIMED_STEP 17    /* prime, so that timed steps do not align with block boundaries */

static uint64_t choose_in_order(struct task *task, uint64_t i)
{
    return task->first + i;
}

static uint64_t choose_at_random(struct task *task, uint64_t i)
{
    return random_below(&task->numbers, task->keys->num);
}

static uint64_t choose_once_each(struct task *task, uint64_t i)
{
    /* Threads take turns with time keys, so that they all write about the same point in time. */
    const struct key_format *format = &task->generator.key_format;
    if (format->shape == KEY_SHAPE_TIME)
        return key_format_in_time_order(format, i * task->threads + task->index);
    return permutation_at(task->order, task->first + i);
}

static enum varve_status run_fill(struct task *task)
{
    while (task_next(task)) {
        enum varve_status status = task_put(task, task->workload->choose(task, task->ops));
        if (status != VARVE_OK)
            return status;
        task_done(task);
    }
    task->user_bytes = task->put_bytes;
    return VARVE_OK;
}

/* Deletes random keys. They are drawn from the keys that existed at the start of the run, so some
 * are deleted twice. */
static enum varve_status run_delete(struct task *task)
{
    while (task_next(task)) {
        uint64_t number = key_set_draw(task->keys, &task->numbers);
        struct varve_slice key = generator_key(&task->generator, number);
        enum varve_status status = task->engine->remove(task->store, key, task->sync, &task->error);
        if (status != VARVE_OK)
            return status;
        value_sums_forget(task->sums, number);
        task->put_bytes += key.size;
        task_done(task);
    }
    task->user_bytes = task->put_bytes;
    return VARVE_OK;
}

/* Reads random keys with numbers below `range`. If a drawn key does not exist, reads the next
 * existing key instead. */
static enum varve_status read_range(struct task *task, uint64_t range)
{
    while (task_next(task)) {
        uint64_t number = key_set_from(task->keys, random_below(&task->numbers, range));
        enum varve_status status = task_get(task, number);
        if (status != VARVE_OK)
            return status;
        task_done(task);
    }
    return VARVE_OK;
}

static enum varve_status run_read_random(struct task *task)
{
    return read_range(task, task->keys->num);
}

static enum varve_status run_read_hot(struct task *task)
{
    return read_range(task, (task->keys->num + HOT_SHARE - 1) / HOT_SHARE);
}

/* Gets the key that would follow the key of `number`, and checks that it is not found. */
static enum varve_status get_missing(struct task *task, uint64_t number)
{
    struct varve_slice key = generator_missing_key(&task->generator, number);
    struct engine_value value = {0};
    enum varve_status status = task->engine->get(task->store, key, &value, &task->error);
    if (status == VARVE_OK) {
        task->engine->value_release(&value);
        return task_wrong(task, "was never written but is found", key);
    }
    if (status != VARVE_NOT_FOUND)
        return status;
    task->user_bytes += key.size;
    return VARVE_OK;
}

static enum varve_status run_read_missing(struct task *task)
{
    while (task_next(task)) {
        RETURN_UNLESS_OK(get_missing(task, key_set_draw(task->keys, &task->numbers)));
        task_done(task);
    }
    return VARVE_OK;
}

/* Reads a batch of random keys with one get after another. */
static enum varve_status get_batch_singly(struct task *task)
{
    for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++)
        RETURN_UNLESS_OK(task_get(task, key_set_draw(task->keys, &task->numbers)));
    return VARVE_OK;
}

/* Reads a batch of random keys with the engine's get_batch. `key_room` has room for all of them. */
static enum varve_status get_batch_at_once(struct task *task, uint8_t *key_room)
{
    uint64_t numbers[ENGINE_BATCH_KEYS];
    struct varve_slice keys[ENGINE_BATCH_KEYS];
    for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++) {
        numbers[i] = key_set_draw(task->keys, &task->numbers);

        /* The key is copied, because the generator overwrites it with the next one. */
        const struct varve_slice key = generator_key(&task->generator, numbers[i]);
        uint8_t *copy = key_room + i * task->generator.key_format.bytes_max;
        memcpy(copy, key.data, key.size);
        keys[i] = varve_slice_of(copy, key.size);
    }

    struct engine_value values[ENGINE_BATCH_KEYS] = {0};
    enum varve_status status = task->engine->get_batch(task->store, keys, values, &task->error);
    if (status == VARVE_NOT_FOUND)
        return error_set(&task->error, VARVE_CORRUPT,
                         "%s: a key of a batch was written but is not found", task->workload->name);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; i < ENGINE_BATCH_KEYS; i++) {
        if (!generator_owns_value(&task->generator, numbers[i], values[i].data))
            status = task_wrong(task, "has a value that was never written to it", keys[i]);
        task->user_bytes += keys[i].size + values[i].data.size;
        task->engine->value_release(&values[i]);
    }
    return status;
}

/* Reads batches of random keys, in the best way that the engine has. A batch is one operation. */
static enum varve_status run_read_batches(struct task *task)
{
    uint8_t *key_room = malloc(ENGINE_BATCH_KEYS * task->generator.key_format.bytes_max);
    if (key_room == NULL)
        return error_no_memory(&task->error);
    enum varve_status status = VARVE_OK;
    while (task_next(task)) {
        status = task->engine->get_batch != NULL ? get_batch_at_once(task, key_room)
                                                 : get_batch_singly(task);
        if (status != VARVE_OK)
            break;
        task_done(task);
    }
    free(key_room);
    return status;
}

/* Parses a key that a scan returned. Returns false if it isn't one of the benchmark's keys. */
static bool parse_key(const struct task *task, struct varve_slice key, uint64_t *ret_number)
{
    const struct key_format *format = &task->generator.key_format;
    return task->verify ? key_format_read_exact(format, key, ret_number)
                        : key_format_read(format, key, ret_number);
}

/* Checks an entry of a scan: keys must be strictly ascending (descending when backwards), and every
 * value must have the right size. With --verify, the value must also be the last one written to its
 * key. */
static enum varve_status entry_check(struct task *task, const struct engine_entry *entry,
                                     bool backwards, uint8_t *last_key, size_t *last_bytes)
{
    int order = varve_slice_compare(entry->key, varve_slice_of(last_key, *last_bytes));
    if (*last_bytes != 0 && (backwards ? order >= 0 : order <= 0))
        return task_wrong(task, "is out of order", entry->key);
    if (entry->key.size > GENERATOR_KEY_BYTES_MAX)
        return task_wrong(task, "is longer than any that was written", entry->key);
    if (entry->value.size != task->generator.value_bytes)
        return task_wrong(task, "has a value that was never written to it", entry->key);
    uint64_t number = 0;
    if (!parse_key(task, entry->key, &number) || number >= task->keys->num)
        return task_wrong(task, "was never written", entry->key);
    if (!value_sums_match(task->sums, number, entry->value))
        return task_wrong(task, "does not have the value that was written last", entry->key);
    memcpy(last_key, entry->key.data, entry->key.size);
    *last_bytes = entry->key.size;
    return VARVE_OK;
}

static enum varve_status scan(struct task *task, void *iterator, bool backwards)
{
    const struct engine *engine = task->engine;
    uint8_t last_key[GENERATOR_KEY_BYTES_MAX];
    size_t last_bytes = 0;
    uint64_t begin_ns = process_now_ns();
    struct engine_entry entry = {0};
    enum varve_status status =
        backwards ? engine->iterator_last(iterator, &entry, &task->error)
                  : engine->iterator_seek(iterator, (struct varve_slice){0}, &entry, &task->error);
    while (status == VARVE_OK) {
        bool timed = task->ops % SCAN_TIMED_STEP == 0;
        task->ops++;
        task->user_bytes += entry.key.size + entry.value.size;
        status = entry_check(task, &entry, backwards, last_key, &last_bytes);
        if (status != VARVE_OK)
            return status;
        if (timed && task->ops > 1)
            begin_ns = process_now_ns();
        status = backwards ? engine->iterator_prev(iterator, &entry, &task->error)
                           : engine->iterator_next(iterator, &entry, &task->error);
        if (timed)
            task_tick(task, &begin_ns);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

static enum varve_status read_all(struct task *task, bool backwards)
{
    void *iterator = NULL;
    enum varve_status status = task->engine->iterator_new(task->store, &iterator, &task->error);
    if (status != VARVE_OK)
        return status;
    status = scan(task, iterator, backwards);
    task->engine->iterator_free(iterator);
    if (status == VARVE_OK && task->ops != task->keys->count)
        return error_set(&task->error, VARVE_CORRUPT,
                         "%s: read %lu entries, but %lu keys were written", task->workload->name,
                         task->ops, task->keys->count);
    return status;
}

static enum varve_status run_read_sequence(struct task *task)
{
    return read_all(task, /* backwards */ false);
}

static enum varve_status run_read_reverse(struct task *task)
{
    return read_all(task, /* backwards */ true);
}

/* Reads one entry through a new iterator. Creating and freeing it is part of the measured time. */
static enum varve_status seek_once(struct task *task, uint64_t number)
{
    void *iterator = NULL;
    enum varve_status status = task->engine->iterator_new(task->store, &iterator, &task->error);
    if (status != VARVE_OK)
        return status;
    struct varve_slice key = generator_key(&task->generator, number);
    struct engine_entry entry = {0};
    status = task->engine->iterator_seek(iterator, key, &entry, &task->error);
    if (status == VARVE_END || (status == VARVE_OK && varve_slice_compare(entry.key, key) != 0))
        status = task_wrong(task, "was written but is not found by a seek", key);
    else if (status == VARVE_OK && !generator_owns_value(&task->generator, number, entry.value))
        status = task_wrong(task, "has a value that was never written to it", key);
    task->user_bytes += entry.key.size + entry.value.size;
    task->engine->iterator_free(iterator);
    return status;
}

static enum varve_status run_seek_random(struct task *task)
{
    while (task_next(task)) {
        enum varve_status status = seek_once(task, key_set_draw(task->keys, &task->numbers));
        if (status != VARVE_OK)
            return status;
        task_done(task);
    }
    return VARVE_OK;
}

/* Checks the value of an entry in a scan from a random key, and returns the number of its key. */
static enum varve_status scan_check(struct task *task, const struct engine_entry *entry,
                                    uint64_t *ret_number)
{
    if (!parse_key(task, entry->key, ret_number))
        return task_wrong(task, "was never written", entry->key);
    if (!generator_owns_value(&task->generator, *ret_number, entry->value))
        return task_wrong(task, "has a value that was never written to it", entry->key);
    if (!value_sums_match(task->sums, *ret_number, entry->value))
        return task_wrong(task, "does not have the value that was written last", entry->key);
    task->user_bytes += entry->key.size + entry->value.size;
    return VARVE_OK;
}

/* Seeks the key of `number`, and reads `entries` entries from there, or fewer if the store ends.
 * Skipped keys cannot be detected, because other threads may be inserting. */
static enum varve_status scan_from(struct task *task, void *iterator, uint64_t number,
                                   uint64_t entries, bool backwards)
{
    const struct engine *engine = task->engine;
    struct engine_entry entry = {0};
    struct varve_slice key = generator_key(&task->generator, number);
    enum varve_status status = engine->iterator_seek(iterator, key, &entry, &task->error);
    if (status == VARVE_END || (status == VARVE_OK && varve_slice_compare(entry.key, key) != 0))
        return task_wrong(task, "was written but is not found by a seek", key);
    if (status != VARVE_OK)
        return status;
    RETURN_UNLESS_OK(scan_check(task, &entry, &number));

    for (uint64_t i = 1; i < entries; i++) {
        status = backwards ? engine->iterator_prev(iterator, &entry, &task->error)
                           : engine->iterator_next(iterator, &entry, &task->error);
        if (status != VARVE_OK)
            return status == VARVE_END ? VARVE_OK : status;
        const uint64_t last_number = number;
        RETURN_UNLESS_OK(scan_check(task, &entry, &number));
        if (backwards ? number >= last_number : number <= last_number)
            return task_wrong(task, "is out of order", entry.key);
    }
    return VARVE_OK;
}

/* Runs scan_from with a new iterator. Creating and freeing it is part of the measured time. */
static enum varve_status scan_once(struct task *task, uint64_t number, uint64_t entries,
                                   bool backwards)
{
    void *iterator = NULL;
    RETURN_UNLESS_OK(task->engine->iterator_new(task->store, &iterator, &task->error));
    const enum varve_status status = scan_from(task, iterator, number, entries, backwards);
    task->engine->iterator_free(iterator);
    return status;
}

/* Scans from random keys. A whole scan is one operation. */
static enum varve_status scan_from_random_keys(struct task *task, bool backwards)
{
    while (task_next(task)) {
        const uint64_t number = key_set_draw(task->keys, &task->numbers);
        RETURN_UNLESS_OK(scan_once(task, number, task->scan_keys, backwards));
        task_done(task);
    }
    return VARVE_OK;
}

static enum varve_status run_scan_random(struct task *task)
{
    return scan_from_random_keys(task, /* backwards */ false);
}

static enum varve_status run_scan_reverse(struct task *task)
{
    return scan_from_random_keys(task, /* backwards */ true);
}

/* Moves to the last entry before `bound`, which must not be a key, in the engine's best way. */
static enum varve_status seek_before(struct task *task, void *iterator, struct varve_slice bound,
                                     struct engine_entry *ret_entry)
{
    const struct engine *engine = task->engine;
    if (engine->iterator_seek_for_prev != NULL)
        return engine->iterator_seek_for_prev(iterator, bound, ret_entry, &task->error);
    const enum varve_status status =
        engine->iterator_seek(iterator, bound, ret_entry, &task->error);
    if (status == VARVE_END)
        return engine->iterator_last(iterator, ret_entry, &task->error);
    return status == VARVE_OK ? engine->iterator_prev(iterator, ret_entry, &task->error) : status;
}

/* Checks that a backward move, which returned `status`, arrived at the key for `expected`. */
static enum varve_status check_arrival(struct task *task, enum varve_status status,
                                       const struct engine_entry *entry, uint64_t expected)
{
    if (status != VARVE_OK && status != VARVE_END)
        return status;
    if (status == VARVE_OK) {
        uint64_t found = 0;
        RETURN_UNLESS_OK(scan_check(task, entry, &found));
        if (found == expected)
            return VARVE_OK;
        if (found > expected)
            return task_wrong(task, "is out of order or should not exist", entry->key);
    }
    return task_wrong(task, "was written but is not found by a backward scan",
                      generator_key(&task->generator, expected));
}

/* Reads the key for `number` and the LATEST_STEPS keys before it, or as many as there are. Like an
 * application that lists the end of a prefix, it seeks to a bound that isn't a key. Nothing writes
 * concurrently, so the key set predicts every entry. */
static enum varve_status scan_latest(struct task *task, void *iterator, uint64_t number)
{
    struct engine_entry entry = {};
    const struct varve_slice bound = generator_missing_key(&task->generator, number);
    enum varve_status status = seek_before(task, iterator, bound, &entry);
    RETURN_UNLESS_OK(check_arrival(task, status, &entry, number));

    for (unsigned i = 0; i < LATEST_STEPS; i++) {
        const bool has_previous = key_set_before(task->keys, number, &number);
        status = task->engine->iterator_prev(iterator, &entry, &task->error);
        if (has_previous)
            RETURN_UNLESS_OK(check_arrival(task, status, &entry, number));
        else if (status == VARVE_OK)
            return task_wrong(task, "is out of order or should not exist", entry.key);
        else
            return status == VARVE_END ? VARVE_OK : status;
    }
    return VARVE_OK;
}

/* Runs scan_latest from random keys. One operation includes creating and freeing the iterator. */
static enum varve_status run_scan_latest(struct task *task)
{
    while (task_next(task)) {
        void *iterator = NULL;
        RETURN_UNLESS_OK(task->engine->iterator_new(task->store, &iterator, &task->error));
        const enum varve_status status =
            scan_latest(task, iterator, key_set_draw(task->keys, &task->numbers));
        task->engine->iterator_free(iterator);
        if (status != VARVE_OK)
            return status;
        task_done(task);
    }
    return VARVE_OK;
}

/* The background writer: overwrites random keys until the readers finish, but at least once. */
static enum varve_status run_writer(struct task *task)
{
    enum varve_status status = VARVE_OK;
    do {
        status = task_put(task, key_set_draw(task->keys, &task->numbers));
    } while (status == VARVE_OK &&
             !atomic_load_explicit(task->measured_done, memory_order_relaxed));
    return status;
}

/* The background reader: gets a random key each millisecond until the writers finish. The key may
 * not have been written yet. */
static enum varve_status run_reader(struct task *task)
{
    while (!atomic_load_explicit(task->measured_done, memory_order_relaxed)) {
        const uint64_t number = random_below(&task->numbers, task->keys->num);
        struct engine_value value = {0};
        const enum varve_status status = task->engine->get(
            task->store, generator_key(&task->generator, number), &value, &task->error);
        if (status == VARVE_OK)
            task->engine->value_release(&value);
        else if (status != VARVE_NOT_FOUND)
            return status;
        sleep_us(1000);
    }
    return VARVE_OK;
}

static enum varve_status run_compact(struct task *task)
{
    uint64_t last_ns = process_now_ns();
    enum varve_status status = task->engine->compact(task->store, &task->error);
    task->ops = 1;
    task_tick(task, &last_ns);
    return status;
}

/* Stores do not report all pending compactions, so this waits until the store has written nothing
 * for a while. The waiting is part of the measured time. */
static enum varve_status run_wait_for_compaction(struct task *task)
{
    uint64_t begin_ns = process_now_ns(), last_ns = begin_ns, quiet_since_ns = begin_ns;
    uint64_t written = process_written_bytes(), tables = process_table_bytes(task->path);
    while (last_ns - quiet_since_ns < QUIET_NS) {
        if (last_ns - begin_ns > QUIET_WAIT_MAX_NS)
            return error_set(&task->error, VARVE_BUSY,
                             "%s: timed out waiting for background writes to finish",
                             task->workload->name);
        nanosleep(&(struct timespec){.tv_nsec = QUIET_POLL_NS}, NULL);
        uint64_t written_now = process_written_bytes();
        uint64_t tables_now = process_table_bytes(task->path);
        last_ns = process_now_ns();
        if (written_now != written || tables_now != tables)
            quiet_since_ns = last_ns;
        written = written_now;
        tables = tables_now;
    }
    task->ops = 1;
    task_tick(task, &begin_ns);
    return VARVE_OK;
}

/* Drops the store's files from the page cache, and repeats that until nothing reads them back. A
 * store may work in the background after it opens: varve samples its garbage, and any store may
 * compact. That would warm the cache, and compete with the measured reads for the disk. */
static enum varve_status drop_page_cache_until_idle(struct task *task)
{
    const uint64_t begin_ns = process_now_ns();
    while (process_now_ns() - begin_ns <= QUIET_WAIT_MAX_NS) {
        const uint64_t read_bytes = process_device_read_bytes();
        const uint64_t written_bytes = process_written_bytes();
        RETURN_UNLESS_OK(process_drop_page_cache(task->path, &task->error));
        sleep_us(IDLE_US);
        if (process_device_read_bytes() == read_bytes && process_written_bytes() == written_bytes)
            return VARVE_OK;
    }
    return error_set(&task->error, VARVE_BUSY,
                     "%s: timed out waiting for background work to finish", task->workload->name);
}

/* Puts a store that was just reopened into the state of one that is much larger than memory: it has
 * its indexes and filters at hand, but must read its data blocks from the disk. */
static enum varve_status run_drop_caches(struct task *task)
{
    uint64_t last_ns = process_now_ns();

    /* RocksDB loads the index and filter of each table when the store opens, but varve and LevelDB
     * at the table's first use. Gets of missing keys make them do so now, and the filters keep
     * nearly all of these gets from reading a data block. */
    for (uint64_t number = 0; number < task->keys->num; number += TABLE_PROBE_STEP)
        RETURN_UNLESS_OK(get_missing(task, number));

    RETURN_UNLESS_OK(drop_page_cache_until_idle(task));
    task->ops = 1;
    task_tick(task, &last_ns);
    return VARVE_OK;
}

static const struct workload workloads[] = {
    {.name = "fillseq",
     .text = "write every key once, in key order, to an empty store",
     .fresh = true,
     .run = run_fill,
     .choose = choose_in_order},
    {.name = "fillrandom",
     .extent = WORKLOAD_WRITES,
     .text = "write random keys (some twice, some never) to an empty store",
     .fresh = true,
     .run = run_fill,
     .choose = choose_at_random},
    {.name = "filluniquerandom",
     .text = "like fillseq, but in random order; time keys in time order",
     .fresh = true,
     .run = run_fill,
     .choose = choose_once_each},
    {.name = "fillwhilereading",
     .text = "filluniquerandom while one extra thread gets a key each millisecond",
     .fresh = true,
     .run = run_fill,
     .run_beside = run_reader,
     .choose = choose_once_each},
    {.name = "overwrite",
     .extent = WORKLOAD_WRITES,
     .text = "write random keys to the existing store",
     .run = run_fill,
     .choose = choose_at_random},
    {.name = "fillsync",
     .extent = WORKLOAD_WRITES,
     .text = "fillrandom with synced writes; 1/1000 of --writes, but at least 1000",
     .fresh = true,
     .sync = true,
     .run = run_fill,
     .choose = choose_at_random},
    {.name = "deleterandom",
     .extent = WORKLOAD_WRITES,
     .text = "delete random existing keys (some twice, some never)",
     .needs_keys = true,
     .removes = true,
     .run = run_delete},
    {.name = "readrandom",
     .extent = WORKLOAD_READS,
     .text = "get random existing keys",
     .needs_keys = true,
     .run = run_read_random},
    {.name = "readhot",
     .extent = WORKLOAD_READS,
     .text = "readrandom over the first 1 % of the keys",
     .needs_keys = true,
     .run = run_read_hot},
    {.name = "readmissing",
     .extent = WORKLOAD_READS,
     .text = "get missing keys, each directly after an existing one",
     .needs_keys = true,
     .run = run_read_missing},
    {.name = "multireadrandom",
     .extent = WORKLOAD_READS,
     .text = "get batches of 100 random existing keys; a batch is one operation",
     .needs_keys = true,
     .run = run_read_batches},
    {.name = "readseq",
     .text = "read all entries in order; every thread reads them all",
     .needs_keys = true,
     .run = run_read_sequence},
    {.name = "readreverse",
     .text = "like readseq, from the last entry to the first",
     .needs_keys = true,
     .run = run_read_reverse},
    {.name = "seekrandom",
     .extent = WORKLOAD_READS,
     .text = "create an iterator, seek an existing key, read it, free the iterator",
     .needs_keys = true,
     .run = run_seek_random},
    {.name = "scanrandom",
     .extent = WORKLOAD_READS,
     .text = "seekrandom that reads --scan-keys entries; a scan is one operation",
     .needs_keys = true,
     .run = run_scan_random},
    {.name = "scanreverse",
     .extent = WORKLOAD_READS,
     .text = "like scanrandom, towards smaller keys",
     .needs_keys = true,
     .run = run_scan_reverse},
    {.name = "scanlatest",
     .extent = WORKLOAD_READS,
     .text = "create an iterator, seek the last key before a bound, step back 20 times",
     .needs_keys = true,
     .run = run_scan_latest},
    {.name = "readwhilewriting",
     .extent = WORKLOAD_READS,
     .text = "readrandom while one extra thread overwrites keys",
     .needs_keys = true,
     .run = run_read_random,
     .run_beside = run_writer},
    {.name = "ycsba",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload A: 50 % reads, 50 % updates",
     .needs_keys = true,
     .mix = &ycsb_a,
     .run = ycsb_run},
    {.name = "ycsbb",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload B: 95 % reads, 5 % updates",
     .needs_keys = true,
     .mix = &ycsb_b,
     .run = ycsb_run},
    {.name = "ycsbc",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload C: reads",
     .needs_keys = true,
     .mix = &ycsb_c,
     .run = ycsb_run},
    {.name = "ycsbd",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload D: 95 % reads of the newest keys, 5 % inserts",
     .needs_keys = true,
     .mix = &ycsb_d,
     .run = ycsb_run},
    {.name = "ycsbe",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload E: 95 % scans of 1 to 100 entries, 5 % inserts",
     .needs_keys = true,
     .mix = &ycsb_e,
     .run = ycsb_run},
    {.name = "ycsbf",
     .extent = WORKLOAD_READS,
     .text = "YCSB's workload F: 50 % reads, 50 % read-modify-writes",
     .needs_keys = true,
     .mix = &ycsb_f,
     .run = ycsb_run},
    {.name = "compact",
     .text = "compact the whole store and wait until it is done",
     .extent = WORKLOAD_ONE,
     .run = run_compact},
    {.name = "waitforcompaction",
     .text = "wait until the store has written nothing for 10 s",
     .extent = WORKLOAD_ONE,
     .silent = true,
     .run = run_wait_for_compaction},
    {.name = "dropcaches",
     .text = "reopen the store, load indexes and filters, drop its files from the page cache",
     .extent = WORKLOAD_ONE,
     .reopens = true,
     .silent = true,
     .run = run_drop_caches},
    {.name = "stats",
     .text = "print the store's statistics and what it has written since it was opened",
     .extent = WORKLOAD_ONE},
};

const struct workload *workload_at(size_t i)
{
    return i < ARRAY_COUNT(workloads) ? &workloads[i] : NULL;
}

const struct workload *workload_find(const char *name)
{
    for (size_t i = 0; i < ARRAY_COUNT(workloads); i++) {
        if (strcmp(name, workloads[i].name) == 0)
            return &workloads[i];
    }
    return NULL;
}

bool workload_is_random(const struct workload *workload)
{
    return workload->extent == WORKLOAD_WRITES || workload->extent == WORKLOAD_READS;
}

uint64_t workload_ops(const struct workload *workload, const struct workload_counts *counts)
{
    switch (workload->extent) {
    case WORKLOAD_ONE:
        return 1;
    case WORKLOAD_READS:
        return counts->reads;
    case WORKLOAD_WRITES:
        break;
    case WORKLOAD_KEYS:
        return counts->keys;
    }
    if (!workload->sync)
        return counts->writes;
    uint64_t ops = counts->writes / FILLSYNC_SHARE;
    if (ops < FILLSYNC_OPS_MIN)
        ops = FILLSYNC_OPS_MIN;
    return ops < counts->writes ? ops : counts->writes;
}

/* Every result of the store is checked. */

enum varve_status task_wrong(struct task *task, const char *what, struct varve_slice key)
{
    return error_set(&task->error, VARVE_CORRUPT, "%s: key %.*s %s", task->workload->name,
                     (int)key.size, (const char *)key.data, what);
}

bool task_next(struct task *task)
{
    return pace_next(&task->pace);
}

void task_done(struct task *task)
{
    uint64_t now_ns = process_now_ns();
    task->ops++;
    histogram_record(&task->times_ns, pace_end(&task->pace, now_ns));
    flow_note(task->flow, task->index, task->ops, now_ns);
}

void task_tick(struct task *task, uint64_t *last_ns)
{
    uint64_t now_ns = process_now_ns();
    histogram_record(&task->times_ns, now_ns - *last_ns);
    flow_note(task->flow, task->index, task->ops, now_ns);
    *last_ns = now_ns;
}

enum varve_status task_put(struct task *task, uint64_t number)
{
    struct varve_slice key = generator_key(&task->generator, number);
    struct varve_slice value = generator_value(&task->generator, number);
    enum varve_status status = value_sums_reserve(task->sums, number);
    if (status != VARVE_OK)
        return error_no_memory(&task->error);
    status = task->engine->put(task->store, key, value, task->sync, &task->error);
    if (status == VARVE_OK) {
        value_sums_note(task->sums, number, value);
        task->puts++;
        task->put_bytes += key.size + value.size;
    }
    return status;
}

enum varve_status task_get(struct task *task, uint64_t number)
{
    struct varve_slice key = generator_key(&task->generator, number);
    struct engine_value value = {0};
    enum varve_status status = task->engine->get(task->store, key, &value, &task->error);
    if (status == VARVE_NOT_FOUND)
        return task_wrong(task, "was written but is not found", key);
    if (status != VARVE_OK)
        return status;
    bool owned = generator_owns_value(&task->generator, number, value.data);
    task->user_bytes += key.size + value.data.size;
    task->engine->value_release(&value);
    return owned ? VARVE_OK : task_wrong(task, "has a value that was never written to it", key);
}

/*
 * Inserted keys get the numbers that follow the key set's range, dealt round-robin to the threads.
 * A thread picks only those inserted keys that it wrote itself, so it knows without synchronization
 * that they exist. draw_latest ranks a thread's own inserts first, from newest to oldest, and then
 * the key set in descending order.
 */

#define HUNDRED 100
#define SCAN_ENTRIES_MAX 100

const struct ycsb_mix ycsb_a = {.updates = 50};
const struct ycsb_mix ycsb_b = {.updates = 5};
const struct ycsb_mix ycsb_c = {0};
const struct ycsb_mix ycsb_d = {.inserts = 5, .latest = true};
const struct ycsb_mix ycsb_e = {.inserts = 5, .scans = 95};
const struct ycsb_mix ycsb_f = {.modifies = 50};

uint64_t ycsb_inserted_number(const struct task *task, uint64_t first, uint64_t inserted)
{
    return first + inserted * task->threads + task->index;
}

/* Draws a key number. The Zipfian rank is hashed, so that popular keys are scattered over the key
 * space. */
static uint64_t draw_scattered(struct task *task)
{
    uint64_t rank = zipfian_draw(task->zipfian, &task->numbers);
    return key_set_from(task->keys, hash_mix(rank + 1) % task->keys->num);
}

static uint64_t draw_latest(struct task *task)
{
    uint64_t rank = zipfian_draw(task->zipfian, &task->numbers);
    if (rank < task->inserted)
        return ycsb_inserted_number(task, task->keys->num, task->inserted - 1 - rank);
    return key_set_from(task->keys, task->keys->num - 1 - (rank - task->inserted));
}

static enum varve_status insert(struct task *task)
{
    const uint64_t number = ycsb_inserted_number(task, task->keys->num, task->inserted);
    const uint64_t limit = task->generator.key_format.number_limit;
    if (number >= limit)
        return error_set(&task->error, VARVE_TOO_LARGE,
                         "%s: cannot insert: all %lu keys of this shape are in use",
                         task->workload->name, limit);
    enum varve_status status = task_put(task, number);
    if (status == VARVE_OK)
        task->inserted++;
    return status;
}

/* Scans forwards from the key of `number`, over a random number of entries. */
static enum varve_status ycsb_scan(struct task *task, uint64_t number)
{
    const uint64_t entries = 1 + random_below(&task->numbers, SCAN_ENTRIES_MAX);
    return scan_once(task, number, entries, /* backwards */ false);
}

static enum varve_status modify(struct task *task, uint64_t number)
{
    enum varve_status status = task_get(task, number);
    return status == VARVE_OK ? task_put(task, number) : status;
}

static enum varve_status step(struct task *task)
{
    const struct ycsb_mix *mix = task->workload->mix;
    uint64_t roll = random_below(&task->numbers, HUNDRED);
    if (roll < mix->inserts)
        return insert(task);
    uint64_t number = mix->latest ? draw_latest(task) : draw_scattered(task);
    roll -= mix->inserts;
    if (roll < mix->updates)
        return task_put(task, number);
    roll -= mix->updates;
    if (roll < mix->scans)
        return ycsb_scan(task, number);
    roll -= mix->scans;
    return roll < mix->modifies ? modify(task, number) : task_get(task, number);
}

enum varve_status ycsb_run(struct task *task)
{
    while (task_next(task)) {
        enum varve_status status = step(task);
        if (status != VARVE_OK)
            return status;
        task_done(task);
    }
    task->user_bytes += task->put_bytes;
    return VARVE_OK;
}

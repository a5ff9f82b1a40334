/*
 * One property under random histories. If live data is below half of a disk of 16 MiB or more,
 * writes are accepted again within 30 seconds without help. A store that cannot make progress
 * writes next to nothing.
 *
 * A history fills the disk, lets most keys expire or deletes them, and goes on writing. Meanwhile
 * the process restarts or crashes, readers and checkpoints pin old data, and another program takes
 * the free space. The disk and the clocks are simulated and the jobs are stepped, so a seed replays
 * its history: set VARVE_SEED=n, VARVE_HISTORIES=1, CK_RUN_CASE to the name of the test, and
 * VARVE_LOG=1 for the store's log.
 *
 * Each history runs with one compaction worker and with four. With four, other jobs run while a job
 * is about to write a table, as if on another thread.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "budget.h"
#include "fake_clock.h"
#include "must.h"
#include "recovery_rig.h"
#include "sizes.h"
#include "suite.h"

#define TICK_MS 250u
#define REFUSAL_MS_MAX 30000u
#define KEYS_MAX (1u << 21)
#define PUT_BATCH_MAX 200u
#define KEY_BYTES 12u
/* What an entry counts as live data beside its value: key, sequence, lengths, filter and expiry. */
#define ENTRY_BYTES (KEY_BYTES + 24u)
#define NOISE_BYTES MIB(2)
#define LIFETIME_S 100000u
#define NEXT_TO_NOTHING_BYTES KIB(64)
#define CERTAIN_MISHAP_AT 500u /* deletes; by then the reserve is released */
#define CHECKPOINT "/checkpoint"
/* This factor scatters the numbers of keys. Its inverse modulo 2^32 recovers them. */
#define SCATTER_FACTOR 2654435761u
#define SCATTER_INVERSE 244002641u
/* As many keys as may survive and still leave the live data clearly below half of the disk. */
#define SURVIVOR_PERCENT_MAX 45u

enum mishap { NO_MISHAP, SNAPSHOT, ITERATOR, OTHER_PROGRAM, CHECKPOINT_MADE, RESTART, ANY_MISHAP };

/* What stays the same throughout a history. */
struct habits {
    uint32_t disk_mib;
    uint32_t file_kib; /* memtable_bytes and table_bytes; 0: default options */
    uint32_t value_min, value_max;
    unsigned workers; /* compaction_workers */
    unsigned put_batch, delete_batch, overwrite_percent;
    unsigned survivor_percent; /* of the keys; the others are deleted or expire */
    bool leveled, two_levels, compressible, random_keys, expires;
    bool scattered;      /* keys are deleted in random order */
    bool by_range;       /* deletes use range deletions */
    bool client_insists; /* on puts, while the disk is full */
    bool workers_lag;    /* they run only when a write waits or is refused */
    enum mishap mishap;  /* if it is a certain one, it happens once, among the deletes */
};

struct key {
    uint32_t size; /* of the value; 0: absent */
    uint32_t noise_at;
    bool expires;
};

struct history {
    uint64_t seed;
    struct prng prng;
    struct habits habits;
    struct fixture f;
    struct varve_batch *batch;
    uint8_t *noise; /* values are slices of it */
    struct key *keys;
    uint32_t key_count;
    uint64_t live_bytes;
    uint64_t disk_bytes;
    /* What keeps the store from freeing space until remove_obstacles. */
    uint64_t others_bytes;
    const struct varve_snapshot *snapshot;
    struct varve_iterator *iterator;
    bool has_checkpoint;
    unsigned paused_jobs; /* in open_and_run_other_jobs */
};

#define EXPECT(h, condition, what)                                                                 \
    do {                                                                                           \
        if (!(condition))                                                                          \
            history_fail(h, what);                                                                 \
    } while (0)

static void history_fail(struct history *h, const char *what)
{
    const struct varve_stats stats = rig_stats(h->f.db);
    ck_abort_msg("seed %" PRIu64 ", %u workers: %s; of %" PRIu64 " KiB, %" PRIu64
                 " are live, %" PRIu64 " free, %" PRIu64 " in the reserve and %" PRIu64
                 " in %" PRIu64 " tables (%s)",
                 h->seed, h->habits.workers, what, h->disk_bytes >> 10, h->live_bytes >> 10,
                 crash_env_free_bytes(h->f.crash) >> 10, stats.reserve_bytes >> 10,
                 stats.table_bytes >> 10, stats.tables, stats.state_reason);
}

/* One of the arguments, at random. */
#define PICK(prng, ...)                                                                            \
    ((const uint32_t[]){                                                                           \
        __VA_ARGS__}[prng_below(prng, ARRAY_COUNT(((const uint32_t[]){__VA_ARGS__})))])

static struct habits habits_choose(struct prng *prng)
{
    struct habits habits = {.mishap = ANY_MISHAP};
    habits.value_max = PICK(prng, 16, 100, 1000, 1000, 10000, 10000, 100000, 1000000);
    habits.value_min = prng_chance(prng, 50) ? 1 : habits.value_max;
    habits.disk_mib = habits.value_max < 1000 ? 16 : PICK(prng, 16, 16, 20, 32, 48);
    habits.file_kib = PICK(prng, 0, 0, 0, 0, 128, 256, 1024);
    habits.put_batch = habits.value_max <= 100 ? PUT_BATCH_MAX : 1;
    if (habits.value_max == 10000)
        habits.put_batch = PICK(prng, 1, PUT_BATCH_MAX);
    habits.delete_batch = PICK(prng, 1, 1, 50, 2000);
    habits.overwrite_percent = PICK(prng, 0, 0, 30);
    habits.survivor_percent = PICK(prng, 2, 10, 30, SURVIVOR_PERCENT_MAX);
    habits.leveled = prng_chance(prng, 50);
    habits.two_levels = prng_chance(prng, 10);
    habits.compressible = prng_chance(prng, 25);
    habits.random_keys = prng_chance(prng, 60);
    habits.scattered = prng_chance(prng, 60);
    habits.expires = prng_chance(prng, 30);
    habits.workers_lag = prng_chance(prng, 30);
    habits.by_range = prng_chance(prng, 25);
    habits.client_insists = prng_chance(prng, 50);
    return habits;
}

static void log_print(void *context, enum varve_log_level level, const char *text)
{
    const struct history *h = context;
    (void)level;
    printf("%8.2f s, %6" PRIu64 " KiB free, %6" PRIu64 " KiB live: %s\n", (double)clock_us / 1e6,
           crash_env_free_bytes(h->f.crash) >> 10, h->live_bytes >> 10, text);
}

static void options_choose(struct history *h)
{
    struct varve_options *options = &h->f.options;
    varve_options_init(options);
    if (h->habits.file_kib != 0) {
        options->memtable_bytes = options->table_bytes = (size_t)h->habits.file_kib << 10;
        options->level0_trigger = 3;
        options->level0_stop = 8;
    }
    options->block_cache_bytes = MIB(1);
    options->compaction_workers = h->habits.workers;
    options->log = number_from_environment("VARVE_LOG", 0) ? log_print : NULL;
    options->log_context = h;
    options->compaction = h->habits.leveled ? VARVE_COMPACTION_LEVELED : VARVE_COMPACTION_TIERED;
    if (h->habits.two_levels)
        options->max_levels = 2;
    if (h->habits.compressible && prng_chance(&h->prng, 50))
        options->compression = VARVE_COMPRESSION_LZ4;
}

static struct history *current;
static enum varve_status (*disk_open)(struct env *env, const char *path, unsigned flags,
                                      struct env_file **ret_file);

/* A job that creates a table has registered its plan and holds no lock. It pauses there while the
 * other workers run. A failed job may be due for its retry meanwhile. */
static enum varve_status open_and_run_other_jobs(struct env *env, const char *path, unsigned flags,
                                                 struct env_file **ret_file)
{
    struct history *h = current;
    const bool is_table = (flags & ENV_OPEN_CREATE) != 0 && strstr(path, RIG_STORE) == path &&
                          strstr(path, ".sst") != NULL;
    if (is_table && h->f.db != NULL && h->paused_jobs + 1 < h->habits.workers) {
        struct background *background = &h->f.db->background;
        h->paused_jobs++;
        if (background->mu.retry_at_us != 0 && prng_chance(&h->prng, 50))
            background->mu.retry_at_us = clock_us;
        (void)background_retry_due(background);
        for (uint64_t jobs = prng_below(&h->prng, 4); jobs > 0; jobs--)
            (void)db_step(h->f.db);
        h->paused_jobs--;
    }
    return disk_open(env, path, flags, ret_file);
}

static void disk_attach(struct history *h)
{
    h->f.env = crash_env_env(h->f.crash);
    struct env_ops *ops = fake_clock_install(h->f.env, /* step_us */ 1);
    current = h;
    disk_open = ops->open;
    ops->open = open_and_run_other_jobs;
    crash_env_set_capacity(h->f.crash, h->disk_bytes - h->others_bytes);
}

static void history_init(struct history *h, const struct habits *habits, uint64_t seed)
{
    *h = (struct history){.seed = seed,
                          .prng = prng_make(~seed),
                          .habits = *habits,
                          .disk_bytes = MIB(habits->disk_mib)};
    clock_us = 0; /* so that earlier histories do not shift this one's timers */
    options_choose(h);
    h->keys = must_calloc(KEYS_MAX, sizeof *h->keys);
    h->noise = must_calloc(1, NOISE_BYTES);
    prng_bytes(&h->prng, h->noise, NOISE_BYTES);
    for (size_t at = 0; h->habits.compressible && at < NOISE_BYTES; at += 64)
        memset(h->noise + at, 0, 32);
    must_ok(varve_batch_new(&h->batch));
    h->f.crash = crash_env_new(seed);
    disk_attach(h);
    fixture_open(&h->f);
    if (h->seed % 2 == 0)
        rig_enable_change_feed(h->f.db);
}

static void history_deinit(struct history *h)
{
    fixture_deinit(&h->f);
    varve_batch_free(h->batch);
    free(h->noise);
    free(h->keys);
}

static struct varve_slice key_of(const struct history *h, uint32_t number)
{
    static char key[KEY_BYTES + 1];
    snprintf(key, sizeof key, "key-%08" PRIx32,
             h->habits.random_keys ? number * SCATTER_FACTOR : number);
    return varve_slice_of(key, KEY_BYTES);
}

static void key_set(struct history *h, uint32_t number, struct key key)
{
    if (h->keys[number].size > 0)
        h->live_bytes -= ENTRY_BYTES + h->keys[number].size;
    if (key.size > 0)
        h->live_bytes += ENTRY_BYTES + key.size;
    h->keys[number] = key;
    if (number >= h->key_count)
        h->key_count = number + 1;
}

/* Lets time pass, and runs what the commit thread and the workers would. */
static void pass_time(struct history *h, unsigned ms)
{
    for (unsigned passed = 0; passed < ms; passed += TICK_MS) {
        clock_us += TICK_MS * 1000;
        crash_env_pass_ms(h->f.crash, TICK_MS);
        rig_run_idle_work(h->f.db);
    }
}

/* Writes the batch. The workers often lag behind the writer. */
static bool try_write_batch(struct history *h)
{
    enum varve_status status = varve_write(h->f.db, h->batch, VARVE_SYNC_OFF, NULL);
    EXPECT(h, status == VARVE_OK || status == VARVE_NO_SPACE || status == VARVE_BUSY,
           varve_status_name(status));
    if (!h->habits.workers_lag && prng_chance(&h->prng, 10))
        rig_run_jobs(h->f.db);
    return status == VARVE_OK;
}

/* Tries to put one batch of consecutive keys, new ones or old ones. Returns the bytes accepted. */
static uint64_t try_put_batch(struct history *h, bool overwrites)
{
    const struct habits *habits = &h->habits;
    struct key keys[PUT_BATCH_MAX];
    uint64_t bytes = 0;
    const uint32_t first = overwrites && h->key_count > 0
                               ? (uint32_t)prng_below(&h->prng, h->key_count)
                               : h->key_count;
    must(first + habits->put_batch <= KEYS_MAX && habits->put_batch <= ARRAY_COUNT(keys));
    varve_batch_clear(h->batch);
    for (uint32_t i = 0; i < habits->put_batch; i++) {
        struct key *key = &keys[i];
        key->size = (uint32_t)prng_between(&h->prng, habits->value_min, habits->value_max);
        key->noise_at = (uint32_t)prng_below(&h->prng, NOISE_BYTES - key->size);
        key->expires = habits->expires && !prng_chance(&h->prng, h->habits.survivor_percent);
        const struct varve_slice value = varve_slice_of(h->noise + key->noise_at, key->size);
        must_ok(key->expires ? varve_batch_put_with(h->batch, key_of(h, first + i), value,
                                                    &(struct varve_attributes){
                                                        .expires_at_ms = varve_expiry_after_ms(
                                                            h->f.db, LIFETIME_S * 1000ull)})
                             : varve_batch_put(h->batch, key_of(h, first + i), value));
        bytes += ENTRY_BYTES + key->size;
    }
    if (!try_write_batch(h))
        return 0;
    for (uint32_t i = 0; i < habits->put_batch; i++)
        key_set(h, first + i, keys[i]);
    return bytes;
}

static void release_readers(struct history *h)
{
    varve_snapshot_release(h->f.db, h->snapshot);
    varve_iterator_free(h->iterator);
    h->snapshot = NULL;
    h->iterator = NULL;
}

static enum varve_status checkpoint_file_remove(void *context, const char *name)
{
    char path[FILENAME_BYTES_MAX];
    snprintf(path, sizeof path, CHECKPOINT "/%s", name);
    return env_remove(context, path);
}

static bool has_obstacles(const struct history *h)
{
    return h->others_bytes > 0 || h->snapshot != NULL || h->iterator != NULL || h->has_checkpoint;
}

/* The most live data with which another batch must be accepted. */
static uint64_t live_bytes_max(const struct history *h)
{
    return h->disk_bytes / 2 - (uint64_t)h->habits.put_batch * (h->habits.value_max + ENTRY_BYTES);
}

static bool may_refuse(const struct history *h)
{
    return has_obstacles(h) || h->live_bytes > live_bytes_max(h);
}

static void remove_obstacles(struct history *h)
{
    release_readers(h);
    if (h->has_checkpoint) {
        must_ok(env_list(h->f.env, CHECKPOINT, checkpoint_file_remove, h->f.env));
        must_ok(env_remove_dir(h->f.env, CHECKPOINT));
    }
    h->has_checkpoint = false;
    h->others_bytes = 0;
    crash_env_set_capacity(h->f.crash, h->disk_bytes);
}

static void other_program_leaves_free(struct history *h, uint64_t bytes)
{
    const uint64_t free_bytes = crash_env_free_bytes(h->f.crash);
    h->others_bytes += free_bytes - min_u64(bytes, free_bytes);
    crash_env_set_capacity(h->f.crash, h->disk_bytes - h->others_bytes);
}

/* Closes the store, kills the process, or cuts the power during background work. */
static void restart(struct history *h)
{
    release_readers(h);
    switch (prng_below(&h->prng, 3)) {
    case 0:
        (void)varve_close(h->f.db); /* may lack the space to record a clean shutdown */
        h->f.db = NULL;
        break;
    case 1:
        fixture_kill(&h->f);
        break;
    default:
        must_ok(env_file_sync(h->f.db->wal.writer.file));
        must(wal_seal(&h->f.db->wal) != VARVE_READ_ONLY); /* syncs, even without space to seal */
        crash_env_cut_power_after(h->f.crash,
                                  crash_env_operations(h->f.crash) + prng_below(&h->prng, 60));
        pass_time(h, 2000);
        fixture_kill(&h->f);
        fixture_cut_power(&h->f, CRASH_LOSE_SOME_UNSYNCED);
        disk_attach(h);
    }
    fixture_open(&h->f);
    if (h->seed % 2 == 0)
        rig_enable_change_feed(h->f.db);
}

static void cause_mishap(struct history *h, enum mishap mishap)
{
    if (mishap == SNAPSHOT && h->snapshot == NULL)
        must_ok(varve_snapshot_acquire(h->f.db, &h->snapshot));
    if (mishap == ITERATOR && h->iterator == NULL) {
        must_ok(varve_iterator_new(h->f.db, NULL, &h->iterator));
        must(varve_iterator_seek_first(h->iterator) != VARVE_CORRUPT);
    }
    if (mishap == OTHER_PROGRAM)
        other_program_leaves_free(
            h, h->habits.mishap == mishap ? 30000 : PICK(&h->prng, 0, 100000, 2000000));
    if (mishap == CHECKPOINT_MADE && !h->has_checkpoint)
        h->has_checkpoint = varve_checkpoint(h->f.db, CHECKPOINT, NULL) == VARVE_OK;
    if (mishap == RESTART)
        restart(h);
}

/* With the given chance, something gets in the store's way. */
static void maybe_cause_mishap(struct history *h, unsigned percent)
{
    if (h->habits.mishap == ANY_MISHAP && prng_chance(&h->prng, percent))
        cause_mishap(h, PICK(&h->prng, SNAPSHOT, ITERATOR, OTHER_PROGRAM, CHECKPOINT_MADE, RESTART,
                             RESTART));
}

/* Puts until the store has refused for some seconds, for a good reason. */
static void put_until_refused_for_a_reason(struct history *h)
{
    uint64_t written = 0, mishap_at = prng_below(&h->prng, h->disk_bytes);
    for (unsigned refused_ms = 0; refused_ms < 3000 || !may_refuse(h);) {
        const uint64_t bytes = try_put_batch(h, prng_chance(&h->prng, h->habits.overwrite_percent));
        written += bytes;
        if (written > mishap_at) {
            mishap_at = UINT64_MAX;
            maybe_cause_mishap(h, /* percent */ 60);
        }
        if (bytes == 0) {
            EXPECT(h, refused_ms < REFUSAL_MS_MAX, "puts are refused too early");
            pass_time(h, TICK_MS);
            refused_ms += TICK_MS;
        }
    }
}

/* Once it has done what it can, the store stops writing, whether or not a client keeps trying. That
 * may take minutes: an idle compaction that does not fit beside others ends the whole round. */
static void expect_writing_stops(struct history *h)
{
    uint64_t written = UINT64_MAX;
    for (unsigned period = 0; period < 10 && written > NEXT_TO_NOTHING_BYTES; period++) {
        const uint64_t before = crash_env_written_bytes(h->f.crash);
        for (unsigned ms = 0; ms < REFUSAL_MS_MAX; ms += 1000) {
            while (h->habits.client_insists && try_put_batch(h, /* overwrites */ false) > 0)
                period = 0;
            pass_time(h, 1000);
        }
        written = crash_env_written_bytes(h->f.crash) - before;
    }
    EXPECT(h, written <= NEXT_TO_NOTHING_BYTES, "the store keeps writing without progress");
}

/* Adds a range deletion of the keys from number `first` to `last`, inclusive. */
static void add_range_deletion(struct history *h, uint32_t first, uint32_t last)
{
    uint8_t start[KEY_BYTES], end[KEY_BYTES + 1] = {0};
    memcpy(start, key_of(h, first).data, KEY_BYTES);
    memcpy(end, key_of(h, last).data, KEY_BYTES);
    must_ok(varve_batch_delete_range(h->batch, varve_slice_of(start, sizeof start),
                                     varve_slice_of(end, sizeof end)));
}

/* Deletes are refused only while something is in the way, and at most 30 seconds longer. */
static void delete_and_expect_success(struct history *h, const uint32_t *numbers, size_t count)
{
    varve_batch_clear(h->batch);
    const size_t in_range = !h->habits.by_range                            ? 0
                            : h->habits.random_keys || h->habits.scattered ? 1
                                                                           : count;
    if (in_range > 0)
        add_range_deletion(h, numbers[0], numbers[in_range - 1]);
    for (size_t i = in_range; i < count; i++)
        must_ok(varve_batch_delete(h->batch, key_of(h, numbers[i])));
    for (unsigned ms = 0; !try_write_batch(h); ms += TICK_MS) {
        if (ms == 2000 && has_obstacles(h)) {
            remove_obstacles(h);
            ms = 0;
        }
        EXPECT(h, ms < REFUSAL_MS_MAX, "deletes stay refused");
        pass_time(h, TICK_MS);
    }
    for (size_t i = 0; i < count; i++)
        key_set(h, numbers[i], (struct key){0});
}

static void delete_until_live_bytes(struct history *h, uint64_t live_bytes)
{
    uint32_t *numbers = must_calloc(h->key_count + 1, sizeof *numbers);
    size_t count = 0;
    for (uint32_t number = 0; number < h->key_count; number++) {
        if (h->keys[number].size == 0)
            continue;
        const size_t at = h->habits.scattered ? prng_below(&h->prng, count + 1) : count;
        numbers[count++] = numbers[at];
        numbers[at] = number;
    }
    size_t mishap_at = prng_below(&h->prng, count / 4 + 1);
    for (size_t at = 0; h->live_bytes > live_bytes; at += h->habits.delete_batch) {
        delete_and_expect_success(h, numbers + at, min_u64(h->habits.delete_batch, count - at));
        if (at >= mishap_at) {
            mishap_at += 1 + count / 4;
            maybe_cause_mishap(h, /* percent */ 30);
        }
        if (at == CERTAIN_MISHAP_AT && h->habits.mishap != ANY_MISHAP) {
            cause_mishap(h, h->habits.mishap);
            h->habits.mishap = NO_MISHAP;
        }
    }
    free(numbers);
}

static void let_keys_expire(struct history *h)
{
    crash_env_pass_ms(h->f.crash, (LIFETIME_S + 1) * (uint64_t)1000);
    for (uint32_t number = 0; number < h->key_count; number++)
        if (h->keys[number].expires)
            key_set(h, number, (struct key){0});
}

/* Writes `bytes`, and deletes what would lift the live data above half of the disk. All refusals
 * together last less than 30 seconds. */
static void expect_puts_succeed(struct history *h, uint64_t bytes)
{
    const uint64_t live_max = live_bytes_max(h);
    unsigned refused_ms = 0;
    for (uint64_t written = 0; written < bytes;) {
        if (h->live_bytes > live_max)
            delete_until_live_bytes(h, live_max / 8 * 7);
        remove_obstacles(h);
        const uint64_t accepted = try_put_batch(h, prng_chance(&h->prng, 70));
        written += accepted;
        if (accepted == 0) {
            EXPECT(h, refused_ms < REFUSAL_MS_MAX, "puts stay refused");
            pass_time(h, TICK_MS);
            refused_ms += TICK_MS;
        }
    }
}

/* Freeing space has lost no key, and has brought none back. */
static void expect_content(struct history *h)
{
    struct varve_iterator *it = NULL;
    uint64_t bytes = 0;
    must_ok(varve_iterator_new(h->f.db, NULL, &it));
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it)) {
        char digits[9] = {0};
        memcpy(digits, varve_iterator_key(it).data + KEY_BYTES - 8, 8);
        uint32_t number = (uint32_t)strtoul(digits, NULL, 16);
        number *= h->habits.random_keys ? SCATTER_INVERSE : 1;
        EXPECT(h, number < h->key_count && h->keys[number].size > 0, "a dead key is back");
        const struct key *key = &h->keys[number];
        const struct varve_slice value = varve_slice_of(h->noise + key->noise_at, key->size);
        EXPECT(h, varve_slice_compare(varve_iterator_value(it), value) == 0, "a value is wrong");
        bytes += ENTRY_BYTES + key->size;
    }
    varve_iterator_free(it);
    EXPECT(h, status == VARVE_END && bytes == h->live_bytes, "a key is lost");
}

/* Fills the disk, removes most keys, and checks that the store then accepts puts again. */
static void run_history_and_expect_recovery(const struct habits *habits, uint64_t seed)
{
    struct history h;
    history_init(&h, habits, seed);
    put_until_refused_for_a_reason(&h);
    maybe_cause_mishap(&h, /* percent */ 50);
    expect_writing_stops(&h);

    if (h.habits.expires)
        let_keys_expire(&h);
    delete_until_live_bytes(
        &h,
        h.disk_bytes / 100 * (h.habits.expires ? SURVIVOR_PERCENT_MAX : h.habits.survivor_percent));
    maybe_cause_mishap(&h, /* percent */ 30);
    pass_time(&h, PICK(&h.prng, 0, 5000));

    if (prng_chance(&h.prng, 30)) { /* the reported state must recover even without a write */
        remove_obstacles(&h);
        pass_time(&h, REFUSAL_MS_MAX);
        EXPECT(&h, rig_stats(h.f.db).state == VARVE_STATE_OK, "the store reports a full disk");
    }
    /* Small values take long to write, so they get only a quarter of the disk's size. */
    expect_puts_succeed(&h, h.disk_bytes / (h.habits.value_max < 1000 ? 4 : 1));
    expect_content(&h);
    history_deinit(&h);
}

static const struct workers {
    const char *name;
    unsigned count;
} worker_counts[] = {
    {"one compaction worker", 1},
    {"four compaction workers", 4},
};

/* Most histories take a second or two. Those with many keys in random order can take minutes. */
static bool fits_the_budget(const struct habits *habits)
{
    const uint64_t min_bytes = budget_choose(100000, habits->random_keys ? 10000 : 0, 0);
    return habits->value_max >= min_bytes;
}

/* A random history fills the disk, and removes keys until less than half of it is live. Within 30
 * seconds the store must accept puts again, and no key may be lost or come back. Seeds that are too
 * slow for the budget are passed over, unless VARVE_HISTORIES is set. */
TEST_EACH(store_recovers_from_a_full_disk_after_random_histories, workers, worker_counts)
{
    const bool takes_slow_seeds = number_from_environment("VARVE_HISTORIES", 0) > 0;
    uint64_t left = number_from_environment("VARVE_HISTORIES", budget_choose(1, 4, 2000));

    for (uint64_t seed = number_from_environment("VARVE_SEED", 1); left > 0; seed++) {
        struct prng prng = prng_make(seed);
        struct habits habits = habits_choose(&prng);
        if (!takes_slow_seeds && !fits_the_budget(&habits))
            continue;
        habits.workers = workers->count;

        run_history_and_expect_recovery(&habits, seed);
        left--;
    }
}

/* Habits that are hard on one rule each, and that chance combines rarely. A disk of 4 MiB has the
 * same proportions as one of 16, and takes less time to fill. */
static const struct hard_history {
    const char *name;
    struct habits habits;
} hard_histories[] = {
    {"expired values leave no table empty, and no delete releases the reserve",
     {.disk_mib = 16, .value_max = 20000, .put_batch = 1, .expires = true}},
    {"the few deletes make no job due, and refused puts are large",
     {.disk_mib = 16, .value_max = 1000000, .put_batch = 1}},
    {"the WAL can fill the disk before anything is flushed",
     {.disk_mib = 16,
      .value_max = 10000,
      .put_batch = 1,
      .random_keys = true,
      .workers_lag = true}},
    {"the last batch fits into the WAL, but not into a table too",
     {.disk_mib = 16, .value_max = 22000, .put_batch = PUT_BATCH_MAX, .random_keys = true}},
    {"every compaction rewrites the whole store",
     {.disk_mib = 4,
      .value_max = 2000,
      .put_batch = 1,
      .random_keys = true,
      .file_kib = 64,
      .two_levels = true}},
    {"the tombstones need more space than the reserve has, and free nothing for a while",
     {.disk_mib = 4,
      .value_max = 30,
      .put_batch = 50,
      .random_keys = true,
      .mishap = OTHER_PROGRAM}},
    {"the tombstones exceed the reserve, and free hardly more than they take",
     {.disk_mib = 4,
      .value_max = 8,
      .put_batch = 50,
      .random_keys = true,
      .file_kib = 64,
      .mishap = SNAPSHOT}},
};

/* Each history fills the disk, and removes scattered keys until just under half of it is live. The
 * name of its row says why freeing space is hard then. Within 30 seconds the store must accept puts
 * again, and no key may be lost or come back. */
TEST_EACH(store_recovers_from_a_full_disk_where_freeing_space_is_hard, history, hard_histories)
{
    struct habits habits = history->habits;
    if (habits.value_max < budget_choose(10000, 0, 0))
        return; /* small values mean too many keys for the small budget */
    habits.value_min = habits.value_max;
    habits.delete_batch = 1;
    habits.survivor_percent = SURVIVOR_PERCENT_MAX;
    habits.scattered = habits.client_insists = true;

    for (size_t i = 0; i < COUNT_OF(worker_counts); i++) {
        habits.workers = worker_counts[i].count;
        if (budget_includes_row(&worker_counts[i], worker_counts))
            run_history_and_expect_recovery(&habits, /* seed */ 1);
    }
}

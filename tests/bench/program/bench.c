/* Owns the store and its directory. Combines the results of a run with the statistics of the store
 * and the kernel. */
#include "bench.h"

#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/command_line_flags.h"
#include "generator.h"
#include "process.h"
#include "report.h"
#include "runner.h"
#include "value_json.h"
#include "watch.h"
#include "workload.h"

#define PATH_BYTES 4096
#define NS_PER_MS 1000000u

struct bench {
    const struct bench_options *options;
    const struct engine *engine;
    FILE *out;
    struct varve_error *ret_error;

    char path[PATH_BYTES];
    bool is_temporary;
    void *store;    /* NULL while closed */
    bool is_filled; /* the store was written to since it was created */
    uint64_t puts, put_bytes, device_bytes_at_open; /* since the last open */

    struct key_format key_format;
    struct key_set keys;
    struct value_sums sums; /* disabled unless --verify */
    struct flow flow;
    struct permutation order;
    struct value_pool pool;
    struct run_result result;
};

static enum varve_status fail_errno(struct bench *bench, const char *what)
{
    return error_set_path(bench->ret_error, VARVE_IO, bench->path, "%s: %s", what, strerror(errno));
}

/* Rejects a non-empty directory, so that the benchmark never deletes an existing store. */
static enum varve_status check_is_empty(struct bench *bench)
{
    DIR *directory = opendir(bench->path);
    if (directory == NULL)
        return errno == ENOENT ? VARVE_OK : fail_errno(bench, "cannot read the directory");
    size_t count = 0;
    while (readdir(directory) != NULL)
        count++;
    closedir(directory);
    if (count > 2) /* every directory has . and .. */
        return error_set_path(
            bench->ret_error, VARVE_EXISTS, bench->path,
            "is not empty: add --use-existing-db to use its store, or choose another directory");
    return VARVE_OK;
}

static enum varve_status choose_path(struct bench *bench)
{
    const char *parent = getenv("TMPDIR");
    const char *db = bench->options->db;
    int size = db != NULL ? snprintf(bench->path, PATH_BYTES, "%s", db)
                          : snprintf(bench->path, PATH_BYTES, "%s/varve-bench.XXXXXX",
                                     parent != NULL ? parent : "/tmp");
    if (size >= PATH_BYTES)
        return error_set(bench->ret_error, VARVE_TOO_LARGE,
                         "the name of the directory is too long");
    if (db != NULL)
        return bench->options->use_existing_db ? VARVE_OK : check_is_empty(bench);
    if (mkdtemp(bench->path) == NULL)
        return fail_errno(bench, "cannot create a temporary directory");
    bench->is_temporary = true;
    return VARVE_OK;
}

static enum varve_status store_open(struct bench *bench)
{
    struct engine_settings settings = {
        .path = bench->path,
        .create = !bench->options->use_existing_db,
        .cache_bytes = bench->options->cache_bytes,
        .memtable_bytes = bench->options->memtable_bytes,
        .memory_budget_bytes = bench->options->memory_budget_bytes,
        .compaction = bench->options->compaction,
        .compression = bench->options->compression,
        .is_tuned_for_gets = bench->options->tune_for_gets,
    };
    bench->puts = 0;
    bench->put_bytes = 0;
    bench->device_bytes_at_open = process_device_write_bytes();
    return bench->engine->open(&settings, &bench->store, bench->ret_error);
}

static enum varve_status store_close(struct bench *bench)
{
    void *store = bench->store;
    bench->store = NULL;
    return store != NULL ? bench->engine->close(store, bench->ret_error) : VARVE_OK;
}

/* Closes the store and opens it again, which empties its block cache and unmaps its files. */
static enum varve_status store_reopen(struct bench *bench)
{
    RETURN_UNLESS_OK(store_close(bench));
    return store_open(bench);
}

static enum varve_status store_replace_by_empty(struct bench *bench)
{
    enum varve_status status = store_close(bench);
    if (status == VARVE_OK)
        status = bench->engine->destroy(bench->path, bench->ret_error);
    if (status == VARVE_OK)
        status = store_open(bench);
    key_set_clear(&bench->keys);
    value_sums_clear(&bench->sums);
    bench->is_filled = false;
    return status;
}

static void add_engine_and_sizes(struct bench *bench, struct report *report)
{
    report->engine = bench->engine->name;
    report->space_bytes = process_directory_bytes(bench->path);
    report->table_space_bytes = process_table_bytes(bench->path);
    report->rss_bytes = process_rss_bytes();
    report->rss_max_bytes = process_rss_max_bytes();
}

/* The number of operations of a run; 0 if it is not known in advance. */
static uint64_t expected_ops(const struct bench *bench, const struct workload *workload)
{
    const struct workload_counts counts = {
        .keys = workload->needs_keys ? bench->keys.count * bench->options->threads
                                     : bench->options->num,
        .writes = bench->options->writes,
        .reads = bench->options->reads,
    };
    return workload->extent != WORKLOAD_ONE ? workload_ops(workload, &counts) : 0;
}

/* Runs a workload. During the run, samples the size of the tables (--watch) and shows the progress
 * if stderr is a terminal and the workload is not silent. */
static enum varve_status run_watched(struct bench *bench, const struct run_config *config,
                                     uint64_t *ret_table_space_max_bytes)
{
    const struct bench_options *options = bench->options;
    bool is_timed = workload_is_random(config->workload) && options->duration_ms != 0;
    struct progress progress = {
        .out = stderr,
        .workload = config->workload->name,
        .flow = &bench->flow,
        .ops = expected_ops(bench, config->workload),
        .duration_ns = is_timed ? options->duration_ms * NS_PER_MS : 0,
    };
    bool shows_progress = isatty(STDERR_FILENO) == 1 && !config->workload->silent;
    flow_begin(&bench->flow, process_now_ns()); /* discards the figures of the previous run */
    struct watch *watch = NULL;
    enum varve_status status = VARVE_OK;
    if (options->watch || shows_progress)
        status = watch_start(options->watch ? bench->path : NULL, shows_progress ? &progress : NULL,
                             &watch);
    if (status != VARVE_OK)
        return error_set(bench->ret_error, status, "cannot start monitoring the run: %s",
                         status_reason(status));
    status = runner_run(config, &bench->result, bench->ret_error);
    *ret_table_space_max_bytes = watch_stop(watch);
    return status;
}

static enum varve_status run_workload(struct bench *bench, const struct workload *workload,
                                      uint64_t step)
{
    struct run_config config = {
        .options = bench->options,
        .workload = workload,
        .step = step,
        .store = bench->store,
        .keys = &bench->keys,
        .sums = &bench->sums,
        .order = &bench->order,
        .flow = &bench->flow,
        .path = bench->path,
        .key_format = &bench->key_format,
        .pool = &bench->pool,
    };
    struct run_result *result = &bench->result;
    memset(result, 0, sizeof *result);
    struct engine_written before = {0}, after = {0};
    bench->engine->written(bench->store, &before);
    uint64_t device_before = process_device_write_bytes();
    uint64_t device_read_before = process_device_read_bytes();
    uint64_t table_space_max_bytes = 0;
    enum varve_status status = run_watched(bench, &config, &table_space_max_bytes);
    if (status != VARVE_OK)
        return status;
    bench->engine->written(bench->store, &after);
    bench->puts += result->puts;
    bench->put_bytes += result->put_bytes;
    bench->is_filled = bench->is_filled || result->puts != 0;
    struct report report = {
        .workload = workload->name,
        .threads = result->threads,
        .ops = result->ops,
        .user_bytes = result->user_bytes,
        .seconds = result->seconds,
        .times_ns = &result->times_ns,
        .with_histogram = bench->options->histogram,
        .rate = workload_is_random(workload) ? bench->options->rate : 0,
        .has_pauses = workload->extent != WORKLOAD_ONE,
        .longest_pause_ns = bench->flow.longest_pause_ns,
        .silent_seconds = bench->flow.silent_seconds,
        .puts = result->puts,
        .put_bytes = result->put_bytes,
        .table_bytes = after.table_bytes - before.table_bytes,
        .all_bytes = after.all_bytes - before.all_bytes,
        .device_bytes = process_device_write_bytes() - device_before,
        .device_read_bytes = process_device_read_bytes() - device_read_before,
        .table_space_max_bytes = table_space_max_bytes,
    };
    add_engine_and_sizes(bench, &report);
    report_print(bench->out, bench->options->json, &report);
    return VARVE_OK;
}

static enum varve_status print_stats(struct bench *bench, const struct workload *workload)
{
    static const struct histogram no_times;
    struct buf text = {0};
    struct engine_written written = {0};
    enum varve_status status = bench->engine->stats(bench->store, &text);
    if (status == VARVE_OK)
        status = buf_append_byte(&text, '\0');
    if (status != VARVE_OK) {
        status = error_no_memory(bench->ret_error);
        goto out;
    }
    bench->engine->written(bench->store, &written);
    struct report report = {
        .workload = workload->name,
        .stats = (const char *)text.data,
        .times_ns = &no_times,
        .puts = bench->puts,
        .put_bytes = bench->put_bytes,
        .table_bytes = written.table_bytes,
        .all_bytes = written.all_bytes,
        .device_bytes = process_device_write_bytes() - bench->device_bytes_at_open,
    };
    add_engine_and_sizes(bench, &report);
    report_print(bench->out, bench->options->json, &report);
out:
    buf_deinit(&text);
    return status;
}

static enum varve_status run_all(struct bench *bench)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < bench->options->workload_count; i++) {
        const struct workload *workload = bench->options->workloads[i];
        if (workload->run == NULL) {
            status = print_stats(bench, workload);
            continue;
        }
        if (workload->fresh && bench->is_filled)
            status = store_replace_by_empty(bench);
        else if (workload->reopens)
            status = store_reopen(bench);
        if (status == VARVE_OK)
            status = run_workload(bench, workload, i);
    }
    return status;
}

static enum varve_status prepare(struct bench *bench)
{
    const struct bench_options *options = bench->options;
    bench->key_format =
        options->key_shape == KEY_SHAPE_DECIMAL
            ? key_format_decimal(options->num, options->key_bytes, options->families)
            : key_format_shaped(options->key_shape, options->num);
    bench->order = permutation_make(options->num, options->seed);
    enum varve_status status = key_set_init(&bench->keys, options->num);
    if (status == VARVE_OK)
        status =
            value_pool_init(&bench->pool, options->value_kind, options->value_bytes, options->seed);
    if (status == VARVE_OK && options->verify)
        status = value_sums_init(&bench->sums, options->num);
    if (status != VARVE_OK)
        return error_no_memory(bench->ret_error);
    if (options->use_existing_db)
        key_set_add_all(&bench->keys);
    return VARVE_OK;
}

/* Closes the store, removes it if it is temporary, and frees the key set, checksums and value pool.
 * Returns `status` if that is an error, otherwise the result of the cleanup. */
static enum varve_status clean_up(struct bench *bench, enum varve_status status)
{
    struct varve_error ignored = {0};
    if (status != VARVE_OK)
        bench->ret_error = &ignored;
    enum varve_status closed = store_close(bench);
    if (closed == VARVE_OK && bench->is_temporary)
        closed = bench->engine->destroy(bench->path, bench->ret_error);
    if (closed == VARVE_OK && bench->is_temporary && rmdir(bench->path) != 0 && errno != ENOENT)
        closed = fail_errno(bench, "cannot remove the temporary directory");
    value_pool_deinit(&bench->pool);
    value_sums_deinit(&bench->sums);
    key_set_deinit(&bench->keys);
    return status != VARVE_OK ? status : closed;
}

enum varve_status bench_run(const struct bench_options *options, FILE *out,
                            struct varve_error *ret_error)
{
    struct bench *bench = calloc(1, sizeof *bench);
    if (bench == NULL)
        return error_no_memory(ret_error);
    bench->options = options;
    bench->engine = options->engine;
    bench->out = out;
    bench->ret_error = ret_error;
    enum varve_status status = prepare(bench);
    if (status == VARVE_OK)
        status = choose_path(bench);
    if (status == VARVE_OK)
        status = store_open(bench);
    if (status == VARVE_OK) {
        report_print_head(out, options->json);
        status = run_all(bench);
    }
    status = clean_up(bench, status);
    free(bench);
    return status;
}

/* One table defines the options for base/command_line_flags.h, the help text and struct
 * bench_options. */

#define NUM_MAX 10000000000u
#define MIB(n) ((uint64_t)(n) << 20)
#define INSERT_KEY_BYTES_MIN 16 /* enough digits for all inserts of any run */
#define WORKLOADS_STANDARD                                                                         \
    "fillseq,fillrandom,filluniquerandom,overwrite,readrandom,readmissing,readseq,seekrandom,"     \
    "readwhilewriting,compact,readrandom,readseq,fillsync"

/* Columns: member of struct bench_options, then those of struct flag. */
#define OPTION_MAP(X)                                                                              \
    X(num, "num", FLAG_COUNT, "N", "number of keys, and of operations per workload", 1, NUM_MAX,   \
      "1000000")                                                                                   \
    X(writes, "writes", FLAG_COUNT, "N",                                                           \
      "operations of fillrandom, overwrite and deleterandom (default num)", 1, NUM_MAX)            \
    X(reads, "reads", FLAG_COUNT, "N", "operations of random reads, seeks and YCSB (default num)", \
      1, NUM_MAX)                                                                                  \
    X(scan_keys, "scan_keys", FLAG_COUNT, "N", "entries that scanrandom and scanreverse read", 1,  \
      NUM_MAX, "1000")                                                                             \
    X(threads, "threads", FLAG_COUNT, "N", "threads that share the operations of a workload", 1,   \
      OPTIONS_THREADS_MAX, "1")                                                                    \
    X(key_shape, "keys", FLAG_CHOICE, "decimal|path|uuid|time", "shape of the keys; see below", 0, \
      0, "decimal")                                                                                \
    X(key_bytes, "key_bytes", FLAG_SIZE, "SIZE", "size of a decimal key", 1,                       \
      GENERATOR_KEY_BYTES_MAX, "16")                                                               \
    X(families, "families", FLAG_COUNT, "N", "decimal keys begin with one of this many letters",   \
      1, 26)                                                                                       \
    X(value_kind, "values", FLAG_CHOICE, "binary|json", "kind of values; see below", 0, 0,         \
      "binary")                                                                                    \
    X(value_bytes, "value_bytes", FLAG_SIZE, "SIZE", "size of a value", 0, MIB(16), "100")         \
    X(sync, "sync", FLAG_SWITCH, NULL, "sync every write")                                         \
    X(use_existing_db, "use_existing_db", FLAG_SWITCH, NULL,                                       \
      "use the store in --db, which must have all num keys")                                       \
    X(cache_bytes, "cache_bytes", FLAG_SIZE, "SIZE", "size of the block cache", MIB(1),            \
      MIB(1 << 20), "64M")                                                                         \
    X(memtable_bytes, "memtable_bytes", FLAG_SIZE, "SIZE", "size of a write buffer", 64 << 10,     \
      MIB(4096), "64M")                                                                            \
    X(memory_budget_bytes, "memory_budget", FLAG_SIZE, "SIZE",                                     \
      "varve only: limit for all its memory", MIB(4), MIB(1 << 20))                                \
    X(seed, "seed", FLAG_COUNT, "N", "seed of all keys and values", 0, 0, "1")                     \
    X(software_crc, "crc", FLAG_CHOICE, "hardware|software", "varve only: how checksums are made", \
      0, 0, "hardware")                                                                            \
    X(compaction, "compaction", FLAG_CHOICE, "own|leveled|tiered",                                 \
      "tiered is RocksDB's universal", 0, 0, "own")                                                \
    X(compression, "compression", FLAG_CHOICE, "none|lz4|zstd", "on all levels", 0, 0, "none")     \
    X(tune_for_gets, "tune_for_gets", FLAG_SWITCH, NULL,                                           \
      "rocksdb only: memtable filter, hash index, and clock cache")                                \
    X(verify, "verify", FLAG_SWITCH, NULL,                                                         \
      "compare scans with a model of all writes; needs one thread")                                \
    X(watch, "watch", FLAG_SWITCH, NULL,                                                           \
      "report the peak size of the tables during each workload")                                   \
    X(duration_ms, "duration", FLAG_DURATION, "TIME",                                              \
      "run random workloads for this time, ignoring --reads and --writes", 0, 1000000000)          \
    X(rate, "rate", FLAG_COUNT, "N", "random workloads: start this many operations per second", 0, \
      1000000000)                                                                                  \
    X(histogram, "histogram", FLAG_SWITCH, NULL,                                                   \
      "print the latency distribution of each workload")                                           \
    X(json, "json", FLAG_SWITCH, NULL, "print one JSON object per workload")

#define OPTION_ROW(member, ...) {__VA_ARGS__},
#define OPTION_INDEX(member, ...) AT_##member,
enum { AT_ENGINE, AT_BENCHMARKS, AT_DB, OPTION_MAP(OPTION_INDEX) };
static const struct flag flags[] = {
    {"engine", FLAG_TEXT, "NAME", "varve (default), leveldb, rocksdb or lmdb"},
    {"benchmarks", FLAG_TEXT, "LIST", "workloads, with commas (default: most of db_bench's)"},
    {"db", FLAG_TEXT, "DIRECTORY", "new or empty directory; it is kept (default: a temporary one)"},
    OPTION_MAP(OPTION_ROW)};

static enum varve_status set_workloads(struct bench_options *options, const char *names,
                                       struct varve_error *ret_error)
{
    do {
        char name[64];
        const size_t size = strcspn(names, ",");
        snprintf(name, sizeof name, "%.*s", (int)size, names);
        const struct workload *workload = workload_find(name);
        if (workload == NULL)
            return error_set(ret_error, VARVE_INVALID,
                             "--benchmarks: unknown workload \"%s\"; --help lists all", name);
        if (options->workload_count == OPTIONS_WORKLOADS_MAX)
            return error_set(ret_error, VARVE_INVALID, "--benchmarks: more than %d workloads",
                             OPTIONS_WORKLOADS_MAX);
        options->workloads[options->workload_count++] = workload;
        names += size;
    } while (*names++ == ',');
    return VARVE_OK;
}

/* Checks that the order of workloads gives each one the store it needs: empty or filled. */
static enum varve_status check_order(const struct bench_options *options,
                                     struct varve_error *ret_error)
{
    bool has_keys = options->use_existing_db;
    for (size_t i = 0; i < options->workload_count; i++) {
        const struct workload *workload = options->workloads[i];
        if (workload->fresh && options->use_existing_db)
            return error_set(ret_error, VARVE_INVALID,
                             "%s needs an empty store, so it cannot be used with --use-existing-db",
                             workload->name);
        if (workload->needs_keys && !has_keys)
            return error_set(ret_error, VARVE_INVALID,
                             "%s needs keys: run a fill workload before it, or use --db and "
                             "--use-existing-db",
                             workload->name);
        if (workload->mix != NULL && workload->mix->inserts != 0 &&
            options->key_bytes < INSERT_KEY_BYTES_MIN)
            return error_set(ret_error, VARVE_INVALID,
                             "--key-bytes=%lu: %s inserts keys of up to %d digits",
                             options->key_bytes, workload->name, INSERT_KEY_BYTES_MIN);
        has_keys = has_keys || workload->choose != NULL;
    }
    return VARVE_OK;
}

/* Checks the options that not every engine supports. */
static enum varve_status check_engine(const struct bench_options *options,
                                      const struct engine *engine, struct varve_error *ret_error)
{
    if (options->memory_budget_bytes != 0 && engine != &engine_varve)
        return error_set(ret_error, VARVE_INVALID, "--memory-budget: %s does not have this option",
                         engine->name);
    if (options->tune_for_gets && !engine->can_tune_for_gets)
        return error_set(ret_error, VARVE_INVALID, "--tune-for-gets: %s does not have this option",
                         engine->name);
    if (options->compaction == ENGINE_COMPACTION_TIERED && engine->is_leveled_only)
        return error_set(ret_error, VARVE_INVALID, "--compaction=tiered: %s only supports leveled",
                         engine->name);
    if (options->compression != ENGINE_COMPRESSION_NONE && !engine->has_lz4_and_zstd)
        return error_set(ret_error, VARVE_INVALID,
                         "--compression: %s supports neither lz4 nor zstd", engine->name);
    return VARVE_OK;
}

/* Checks the options that limit, or are limited by, the shape of the keys. */
static enum varve_status check_key_shape(const struct bench_options *options,
                                         const struct flag_value *values,
                                         struct varve_error *ret_error)
{
    if (options->key_shape == KEY_SHAPE_DECIMAL)
        return VARVE_OK;
    const char *shape = values[AT_key_shape].text;
    if (values[AT_key_bytes].given || values[AT_families].given)
        return error_set(ret_error, VARVE_INVALID,
                         "--keys=%s cannot be used with --key-bytes or --families", shape);
    if (options->num > SHAPED_KEY_NUM_MAX)
        return error_set(ret_error, VARVE_INVALID, "--num=%lu is too large: --keys=%s allows %lu",
                         options->num, shape, SHAPED_KEY_NUM_MAX);
    return VARVE_OK;
}

static enum varve_status check_together(const struct bench_options *options,
                                        struct varve_error *ret_error)
{
    uint64_t digits = 1 + (options->families != 0);
    for (uint64_t number = options->num - 1; number >= 10; number /= 10)
        digits++;
    if (options->key_bytes < digits)
        return error_set(ret_error, VARVE_INVALID,
                         "--key-bytes=%lu is too small: the keys of --num=%lu have %lu digits",
                         options->key_bytes, options->num, digits);
    if (options->value_kind == VALUE_KIND_JSON && options->value_bytes < VALUE_JSON_BYTES_MIN)
        return error_set(ret_error, VARVE_INVALID,
                         "--value-bytes=%lu is too small: --values=json needs at least %u",
                         options->value_bytes, VALUE_JSON_BYTES_MIN);
    if (options->use_existing_db && options->db == NULL)
        return error_set(ret_error, VARVE_INVALID, "--use-existing-db needs --db=DIRECTORY");
    enum varve_status status = check_engine(options, options->engine, ret_error);
    if (status != VARVE_OK)
        return status;
    if (options->verify && (options->threads != 1 || options->use_existing_db))
        return error_set(ret_error, VARVE_INVALID,
                         "--verify needs --threads=1 and no --use-existing-db");
    return check_order(options, ret_error);
}

enum varve_status bench_options_parse(int count, char *const *arguments,
                                      struct bench_options *ret_options,
                                      struct varve_error *ret_error)
{
    struct flag_value values[ARRAY_COUNT(flags)] = {
        [AT_ENGINE].text = "varve", [AT_BENCHMARKS].text = WORKLOADS_STANDARD};
    struct command_line line = {flags, ARRAY_COUNT(flags), values};
    struct bench_options options = {0};
    for (int i = 1; i < count; i++)
        options.help |= strcmp(arguments[i], "--help") == 0 || strcmp(arguments[i], "-h") == 0;
    enum varve_status status = flags_parse(&line, options.help ? 1 : count, arguments, ret_error);
#define OPTION_TAKE(member, ...) options.member = values[AT_##member].number;
    OPTION_MAP(OPTION_TAKE)
    options.db = values[AT_DB].text;
    options.writes = options.writes != 0 ? options.writes : options.num;
    options.reads = options.reads != 0 ? options.reads : options.num;
    if (status == VARVE_OK)
        status = engine_find(values[AT_ENGINE].text, &options.engine, ret_error);
    if (status == VARVE_OK)
        status = set_workloads(&options, values[AT_BENCHMARKS].text, ret_error);
    if (status == VARVE_OK)
        status = check_key_shape(&options, values, ret_error);
    if (status == VARVE_OK)
        status = check_together(&options, ret_error);
    if (status == VARVE_OK)
        *ret_options = options;
    return status;
}

static const char help_end[] =
    "\n"
    "Shapes of keys:\n"
    "  decimal   0000000000012345\n"
    "  path      tenants/0012/users/00012345/orders/0007; 20 orders per user\n"
    "  uuid      session/3f2b8c1e-7a4d-4e09-9b1c-5d6e7f8a9b0c; also cart/, order/, and\n"
    "            user/profile/\n"
    "  time      device/17/2027-01-09T18:41:50.123Z; each device reports every 10 s\n"
    "UUID and time keys depend on --num, so --use-existing-db needs the store's original --num.\n"
    "\n"
    "Kinds of values:\n"
    "  binary    random bytes that compress to about half their size\n"
    "  json      "
    "{\"id\":\"00003039\",\"state\":\"shipped\",\"city\":\"osaka\",\"total\":481.07,...}\n"
    "\n"
    "Settings of all stores: Bloom filters of 10 bits per key, blocks of 4 KiB, 2 write\n"
    "buffers, 2 background threads, a write-ahead log, checksums verified.\n"
    "\n"
    "What the columns mean:\n"
    "  us/op     elapsed time divided by the operations of all threads\n"
    "  p50...    latencies of single operations; readseq and readreverse measure one in 17\n"
    "  pause us  the longest time in which no operation finished, on any thread\n"
    "  silent    whole seconds in which no operation finished\n"
    "  w-amp     write amplification: bytes written by flushes and compactions per byte of\n"
    "            keys and values written; \"log\" adds the write-ahead log, \"device\" is what\n"
    "            the kernel counts\n"
    "\n"
    "A run fails if a key is missing or out of order, or a get returns another key's value.\n"
    "Without --verify, readseq and readreverse check only the size of a value, and scans check\n"
    "only the parts of a path, UUID, or time key that identify it.\n"
    "With --rate every operation has a scheduled start. One that is late starts at once, and\n"
    "its latency counts from the scheduled start. With --duration, operations still scheduled\n"
    "at the end are dropped.\n"
    "YCSB chooses keys with a Zipfian distribution (skew 0.99); inserts add keys that sort\n"
    "after the first num, whatever their shape.\n"
    "Compactions that continue after a workload slow down the next one. To avoid that, add\n"
    "compact (it compacts everything) or waitforcompaction (it waits until nothing was\n"
    "written for 10 s).\n"
    "Reads after dropcaches fill the caches again, so keep --reads small. With --json,\n"
    "read_device_bytes shows how much they have read from the disk.\n"
    "LevelDB reports table bytes in MiB, RocksDB in hundredths of a GiB. LMDB reports none,\n"
    "has no cache, log or checksums, and its file is sparse.\n";

enum varve_status bench_options_help(struct buf *text)
{
    enum varve_status status =
        buf_append_format(text, "usage: varve-bench [--NAME=VALUE ...]\n\noptions and defaults:\n");
    for (size_t i = 0; i < ARRAY_COUNT(flags) && status == VARVE_OK; i++) {
        char line[FLAG_TEXT_BYTES];
        status = buf_append_format(text, "%s\n", flag_describe(&flags[i], line));
    }
    if (status == VARVE_OK)
        status = buf_append_format(text, "\nworkloads:\n");
    for (size_t i = 0; workload_at(i) != NULL && status == VARVE_OK; i++)
        status =
            buf_append_format(text, "  %-17s %s\n", workload_at(i)->name, workload_at(i)->text);
    if (status == VARVE_OK)
        status = buf_append_slice(text, varve_slice_str(help_end));
    return status;
}

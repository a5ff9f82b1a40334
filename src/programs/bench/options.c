/* One table defines the options for the parser and the help text. */
#include "programs/bench/options.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "programs/bench/ycsb.h"

#define NUM_MAX 10000000000u
#define VALUE_BYTES_MAX ((uint64_t)16 << 20)
#define CACHE_BYTES_MIN ((uint64_t)1 << 20)
#define CACHE_BYTES_MAX ((uint64_t)1 << 40)
#define MEMTABLE_BYTES_MIN ((uint64_t)64 << 10)
#define MEMTABLE_BYTES_MAX ((uint64_t)4 << 30)
#define MEMORY_BUDGET_MIN ((uint64_t)4 << 20)
#define DURATION_S_MAX 1000000u
#define RATE_MAX 1000000000u
#define ROUNDS_MAX 1000u
#define ROUNDS_STANDARD 5
#define INSERT_KEY_BYTES_MIN 16 /* enough digits for all inserts of any run */
#define WORKLOADS_STANDARD                                                                         \
    "fillseq,fillrandom,filluniquerandom,overwrite,readrandom,readmissing,readseq,seekrandom,"     \
    "readwhilewriting,compact,readrandom,readseq,fillsync"

struct option;
typedef enum varve_status (*option_fn)(struct bench_options *options, const struct option *option,
                                       const char *value, struct varve_error *ret_error);

struct option {
    const char *name;
    const char *value; /* placeholder in the help text; NULL for a flag, which needs no value */
    const char *text;
    option_fn set;
    size_t field; /* offset of the field in struct bench_options, for shared setters */
    uint64_t least, most;
};

static enum varve_status refuse(const struct option *option, const char *value, const char *why,
                                struct varve_error *ret_error)
{
    return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET, "--%s=%s: %s", option->name,
                     value, why);
}

/* Calls a function for each name in a comma-separated list. */
static enum varve_status for_each_name(struct bench_options *options, const struct option *option,
                                       const char *value, option_fn add,
                                       struct varve_error *ret_error)
{
    char *names = strdup(value);
    if (names == NULL)
        return error_set(ret_error, VARVE_NO_MEMORY, NULL, STATUS_NO_OFFSET, "out of memory");
    enum varve_status status = VARVE_OK;
    char *rest = names;
    while (status == VARVE_OK && rest != NULL) {
        const char *name = strsep(&rest, ",");
        status = add(options, option, name, ret_error);
    }
    free(names);
    return status;
}

static enum varve_status set_number(struct bench_options *options, const struct option *option,
                                    const char *value, struct varve_error *ret_error)
{
    char *end = NULL;
    errno = 0;
    uint64_t number = strtoull(value, &end, 10);
    if (value[0] < '0' || value[0] > '9' || *end != '\0')
        return refuse(option, value, "not a number", ret_error);
    if (errno != 0 || number < option->least || number > option->most)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--%s=%s: out of range, use %lu to %lu", option->name, value,
                         option->least, option->most);
    memcpy((uint8_t *)options + option->field, &number, sizeof number);
    return VARVE_OK;
}

static enum varve_status set_flag(struct bench_options *options, const struct option *option,
                                  const char *value, struct varve_error *ret_error)
{
    bool on = strcmp(value, "true") == 0;
    if (!on && strcmp(value, "false") != 0)
        return refuse(option, value, "use true or false", ret_error);
    memcpy((uint8_t *)options + option->field, &on, sizeof on);
    return VARVE_OK;
}

static enum varve_status set_engine(struct bench_options *options, const struct option *option,
                                    const char *value, struct varve_error *ret_error)
{
    return engine_find(value, &options->engine, ret_error);
}

static enum varve_status add_compared(struct bench_options *options, const struct option *option,
                                      const char *name, struct varve_error *ret_error)
{
    const struct engine *engine = NULL;
    enum varve_status status = engine_find(name, &engine, ret_error);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; i < options->compared_count; i++) {
        if (options->compared[i] == engine)
            return refuse(option, name, "listed twice", ret_error);
    }
    options->compared[options->compared_count++] = engine;
    return VARVE_OK;
}

static enum varve_status set_compared(struct bench_options *options, const struct option *option,
                                      const char *value, struct varve_error *ret_error)
{
    options->compared_count = 0;
    return for_each_name(options, option, value, add_compared, ret_error);
}

static enum varve_status set_db(struct bench_options *options, const struct option *option,
                                const char *value, struct varve_error *ret_error)
{
    if (value[0] == '\0')
        return refuse(option, value, "a directory name is needed", ret_error);
    options->db = value;
    return VARVE_OK;
}

static enum varve_status set_crc(struct bench_options *options, const struct option *option,
                                 const char *value, struct varve_error *ret_error)
{
    options->software_crc = strcmp(value, "software") == 0;
    if (!options->software_crc && strcmp(value, "hardware") != 0)
        return refuse(option, value, "use hardware or software", ret_error);
    return VARVE_OK;
}

static enum varve_status set_compaction(struct bench_options *options, const struct option *option,
                                        const char *value, struct varve_error *ret_error)
{
    if (strcmp(value, "leveled") == 0)
        options->compaction = ENGINE_COMPACTION_LEVELED;
    else if (strcmp(value, "tiered") == 0)
        options->compaction = ENGINE_COMPACTION_TIERED;
    else
        return refuse(option, value, "use leveled or tiered", ret_error);
    return VARVE_OK;
}

static enum varve_status set_compression(struct bench_options *options, const struct option *option,
                                         const char *value, struct varve_error *ret_error)
{
    if (strcmp(value, "none") == 0)
        options->compression = ENGINE_COMPRESSION_NONE;
    else if (strcmp(value, "lz4") == 0)
        options->compression = ENGINE_COMPRESSION_LZ4;
    else if (strcmp(value, "zstd") == 0)
        options->compression = ENGINE_COMPRESSION_ZSTD;
    else
        return refuse(option, value, "use none, lz4 or zstd", ret_error);
    return VARVE_OK;
}

static enum varve_status add_workload(struct bench_options *options, const struct option *option,
                                      const char *name, struct varve_error *ret_error)
{
    const struct workload *workload = workload_find(name);
    if (workload == NULL)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--%s: unknown workload \"%s\"; --help lists all", option->name, name);
    if (options->workload_count == OPTIONS_WORKLOADS_MAX)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--%s: more than %d workloads", option->name, OPTIONS_WORKLOADS_MAX);
    options->workloads[options->workload_count++] = workload;
    return VARVE_OK;
}

static enum varve_status set_workloads(struct bench_options *options, const struct option *option,
                                       const char *value, struct varve_error *ret_error)
{
    options->workload_count = 0;
    return for_each_name(options, option, value, add_workload, ret_error);
}

#define FIELD(name) offsetof(struct bench_options, name)

static const struct option option_table[] = {
    {"engine", "NAME",
     "varve, leveldb, rocksdb, or log for an append-only text file (default varve)", set_engine},
    {"benchmarks", "LIST", "comma-separated workloads, see below (default: most of db_bench's)",
     set_workloads},
    {"num", "N", "number of keys, and of operations per workload (default 1000000)", set_number,
     FIELD(num), 1, NUM_MAX},
    {"writes", "N", "number of operations for fillrandom, overwrite and deleterandom (default num)",
     set_number, FIELD(writes), 1, NUM_MAX},
    {"reads", "N", "number of operations for random reads, seeks and YCSB (default num)",
     set_number, FIELD(reads), 1, NUM_MAX},
    {"threads", "N", "threads that share the operations of a workload (default 1)", set_number,
     FIELD(threads), 1, OPTIONS_THREADS_MAX},
    {"key-bytes", "N", "size of a key (default 16)", set_number, FIELD(key_bytes), 1,
     GENERATOR_KEY_BYTES_MAX},
    {"value-bytes", "N", "size of a value (default 100)", set_number, FIELD(value_bytes), 0,
     VALUE_BYTES_MAX},
    {"sync", NULL, "sync every write", set_flag, FIELD(sync)},
    {"db", "DIRECTORY", "new or empty directory; it is kept (default: a temporary one)", set_db},
    {"use-existing-db", NULL, "use the store in --db, which must have all num keys", set_flag,
     FIELD(use_existing_db)},
    {"cache-bytes", "N", "size of the block cache (default 67108864)", set_number,
     FIELD(cache_bytes), CACHE_BYTES_MIN, CACHE_BYTES_MAX},
    {"memtable-bytes", "N", "size of a write buffer (default 67108864)", set_number,
     FIELD(memtable_bytes), MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX},
    {"memory-budget", "N", "varve only: limit for all its memory, in bytes", set_number,
     FIELD(memory_budget_bytes), MEMORY_BUDGET_MIN, CACHE_BYTES_MAX},
    {"seed", "N", "seed of all keys and values (default 1)", set_number, FIELD(seed), 0,
     UINT64_MAX},
    {"crc", "KIND", "varve only: hardware or software checksums (default hardware)", set_crc},
    {"compaction", "POLICY",
     "leveled or tiered, called universal in RocksDB (default: the engine's)", set_compaction},
    {"compression", "KIND", "none, lz4 or zstd, on all levels (default none)", set_compression},
    {"verify", NULL, "compare full scans with a model of all writes; needs one thread", set_flag,
     FIELD(verify)},
    {"watch", NULL, "report the peak size of the tables during each workload", set_flag,
     FIELD(watch)},
    {"duration", "SECONDS", "run random workloads for this time, ignoring --reads and --writes",
     set_number, FIELD(duration_s), 0, DURATION_S_MAX},
    {"rate", "N", "random workloads: start this many operations per second", set_number,
     FIELD(rate), 0, RATE_MAX},
    {"histogram", NULL, "print the latency distribution of each workload", set_flag,
     FIELD(histogram)},
    {"compare", "ENGINES", "run these engines in turn and print a table of medians", set_compared},
    {"rounds", "N", "rounds of a comparison (default 5)", set_number, FIELD(rounds), 1, ROUNDS_MAX},
    {"json", NULL, "print one JSON object per workload", set_flag, FIELD(json)},
};
#define OPTION_COUNT ARRAY_COUNT(option_table)

static enum varve_status parse_one(struct bench_options *options, const char *argument,
                                   struct varve_error *ret_error)
{
    if (strncmp(argument, "--", 2) != 0)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "%s: options have the form --name=value", argument);
    const char *name = argument + 2;
    size_t name_bytes = strcspn(name, "=");
    const char *value = name[name_bytes] == '=' ? name + name_bytes + 1 : NULL;
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        const struct option *option = &option_table[i];
        if (strlen(option->name) != name_bytes || memcmp(option->name, name, name_bytes) != 0)
            continue;
        if (value == NULL && option->value != NULL)
            return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                             "--%s needs a value: --%s=%s", option->name, option->name,
                             option->value);
        return option->set(options, option, value != NULL ? value : "true", ret_error);
    }
    return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                     "unknown option --%.*s; --help lists all", (int)name_bytes, name);
}

/* Checks that the order of workloads gives each one the store it needs: empty or filled. */
static enum varve_status check_order(const struct bench_options *options,
                                     struct varve_error *ret_error)
{
    bool has_keys = options->use_existing_db;
    for (size_t i = 0; i < options->workload_count; i++) {
        const struct workload *workload = options->workloads[i];
        if (workload->fresh && options->use_existing_db)
            return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                             "%s needs an empty store, so it cannot be used with --use-existing-db",
                             workload->name);
        if (workload->needs_keys && !has_keys)
            return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                             "%s needs keys: run a fill workload before it, or use --db and "
                             "--use-existing-db",
                             workload->name);
        if (workload->mix != NULL && workload->mix->inserts != 0 &&
            options->key_bytes < INSERT_KEY_BYTES_MIN)
            return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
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
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--memory-budget: %s does not have this option", engine->name);
    if (options->compaction == ENGINE_COMPACTION_TIERED && engine->is_leveled_only)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--compaction=tiered: %s only supports leveled", engine->name);
    if (options->compression != ENGINE_COMPRESSION_NONE && !engine->has_lz4_and_zstd)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--compression: %s supports neither lz4 nor zstd", engine->name);
    return VARVE_OK;
}

/* Checks the options of a comparison, which uses a new store for each round and prints only a
 * table. With or without --compare, also checks that each engine in use supports the options. */
static enum varve_status check_comparison(const struct bench_options *options,
                                          struct varve_error *ret_error)
{
    if (options->compared_count == 0) {
        if (options->rounds != 0)
            return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                             "--rounds needs --compare=ENGINES");
        return check_engine(options, options->engine, ret_error);
    }
    if (options->db != NULL || options->json || options->histogram || options->use_existing_db)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--compare uses temporary stores and prints a table: remove --db, "
                         "--use-existing-db, --json or --histogram");
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < options->compared_count; i++)
        status = check_engine(options, options->compared[i], ret_error);
    return status;
}

static enum varve_status check_together(const struct bench_options *options,
                                        struct varve_error *ret_error)
{
    uint64_t digits = 1;
    for (uint64_t number = options->num - 1; number >= 10; number /= 10)
        digits++;
    if (options->key_bytes < digits)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--key-bytes=%lu is too small: the keys of --num=%lu have %lu digits",
                         options->key_bytes, options->num, digits);
    if (options->use_existing_db && options->db == NULL)
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--use-existing-db needs --db=DIRECTORY");
    enum varve_status status = check_comparison(options, ret_error);
    if (status != VARVE_OK)
        return status;
    if (options->verify && (options->threads != 1 || options->use_existing_db))
        return error_set(ret_error, VARVE_INVALID, NULL, STATUS_NO_OFFSET,
                         "--verify needs --threads=1 and no --use-existing-db");
    return check_order(options, ret_error);
}

enum varve_status bench_options_parse(size_t count, char *const *arguments,
                                      struct bench_options *ret_options,
                                      struct varve_error *ret_error)
{
    struct bench_options options = {
        .engine = &engine_varve,
        .num = 1000000,
        .threads = 1,
        .key_bytes = 16,
        .value_bytes = 100,
        .cache_bytes = (uint64_t)64 << 20,
        .memtable_bytes = ENGINE_WRITE_BUFFER_BYTES,
        .seed = 1,
    };
    for (size_t i = 0; i < count; i++) {
        if (strcmp(arguments[i], "--help") == 0 || strcmp(arguments[i], "-h") == 0) {
            options.help = true;
            *ret_options = options;
            return VARVE_OK;
        }
    }
    enum varve_status status = parse_one(&options, "--benchmarks=" WORKLOADS_STANDARD, ret_error);
    for (size_t i = 0; status == VARVE_OK && i < count; i++)
        status = parse_one(&options, arguments[i], ret_error);
    if (status == VARVE_OK)
        status = check_together(&options, ret_error);
    if (status != VARVE_OK)
        return status;
    if (options.writes == 0)
        options.writes = options.num;
    if (options.reads == 0)
        options.reads = options.num;
    if (options.rounds == 0)
        options.rounds = ROUNDS_STANDARD;
    *ret_options = options;
    return VARVE_OK;
}

static const char help_end[] =
    "\n"
    "Settings of all stores: keys are decimal numbers padded with zeros; values compress to\n"
    "about half their size; Bloom filters of 10 bits per key, blocks of 4 KiB, 2 write\n"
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
    "Without --verify, readseq and readreverse check only the size of a value.\n"
    "With --rate every operation has a scheduled start. One that is late starts at once, and\n"
    "its latency counts from the scheduled start. With --duration, operations still scheduled\n"
    "at the end are dropped.\n"
    "--compare prints the median, minimum and maximum of all rounds, and the speedup of varve\n"
    "over the best other engine.\n"
    "YCSB chooses keys with a Zipfian distribution (skew 0.99); inserts add keys after the\n"
    "first num.\n"
    "Compactions that continue after a workload slow down the next one. To avoid that, add\n"
    "compact (it compacts everything) or waitforcompaction (it waits until nothing was\n"
    "written for 10 s).\n"
    "LevelDB reports table bytes in MiB, RocksDB in hundredths of a GiB.\n";

enum varve_status bench_options_help(struct buf *text)
{
    enum varve_status status =
        buf_append_format(text, "usage: varve-bench [--NAME=VALUE ...]\n\noptions and defaults:\n");
    for (size_t i = 0; i < OPTION_COUNT && status == VARVE_OK; i++) {
        const struct option *option = &option_table[i];
        const char *value = option->value != NULL ? option->value : "";
        int pad = (int)(27 - strlen(option->name) - strlen(value));
        status = buf_append_format(text, "  --%s%s%s%*s %s\n", option->name,
                                   option->value != NULL ? "=" : " ", value, pad, "", option->text);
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

/*
 * scenarios_bench: runs one long-lived workload on a new store, and prints what it cost. Each line
 * has the name of a figure and its value. tests/bench/scenarios.sh makes tables of them.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/command_line_flags.h"
#include "base/minmax.h"
#include "client.h"
#include "engine.h"
#include "scenario.h"

#define MEMTABLES_PER_CACHE 4u     /* as with varve's defaults: 64 MiB and 256 MiB */
#define CACHE_BYTES_MIN (1u << 20) /* the least that varve accepts */

enum {
    AT_SCENARIO,
    AT_DB,
    AT_ENGINE,
    AT_COMPACTION,
    AT_MEMTABLE_BYTES,
    AT_LENGTH,
    AT_DURATION,
    AT_LIST,
};
static const struct flag flags[] = {
    [AT_SCENARIO] = {"scenario", FLAG_TEXT, "NAME", "the scenario to run"},
    [AT_DB] = {"db", FLAG_TEXT, "DIRECTORY", "a new directory for the store; it is kept"},
    [AT_ENGINE] = {"engine", FLAG_TEXT, "NAME", "varve (default) or rocksdb"},
    [AT_COMPACTION] = {"compaction", FLAG_CHOICE, "own|leveled|tiered",
                       "tiered is RocksDB's universal", .default_text = "own"},
    [AT_MEMTABLE_BYTES] = {"memtable_bytes", FLAG_SIZE, "SIZE",
                           "the store and its data scale with it", 64 << 10, 64 << 20, "2M"},
    [AT_LENGTH] = {"length", FLAG_COUNT, "PERCENT", "of the usual writes, unless in real time", 1,
                   10000, "100"},
    [AT_DURATION] = {"duration", FLAG_DURATION, "TIME", "of scenarios in real time", 1000, 86400000,
                     "40s"},
    [AT_LIST] = {"list", FLAG_SWITCH, NULL, "print the names of the scenarios"},
};

/* Prints the usage and the options. */
static void print_help(void)
{
    printf("usage: scenarios_bench --scenario=NAME --db=DIRECTORY [--NAME=VALUE ...]\n\n");
    for (size_t i = 0; i < ARRAY_COUNT(flags); i++) {
        char line[FLAG_TEXT_BYTES];
        printf("%s\n", flag_describe(&flags[i], line));
    }
}

/* Prints the name of each scenario on a line. */
static void print_scenario_names(void)
{
    for (size_t i = 0; scenario_at(i) != NULL; i++)
        printf("%s\n", scenario_at(i)->name);
}

/* Returns the engine of this name. Exits if it is missing, or cannot run the scenarios. */
static const struct engine *find_engine_or_exit(const char *name)
{
    const struct engine *engine = NULL;
    struct varve_error error = {0};
    if (engine_find(name, &engine, &error) != VARVE_OK)
        exit_with_error("%s", error.text);
    if (engine->has_background_work == NULL)
        exit_with_error("%s cannot run the scenarios; use varve or rocksdb", name);
    return engine;
}

/* Runs the scenario that the options name, and prints its costs. */
static void measure_and_print(const struct flag_value *values)
{
    const char *name = values[AT_SCENARIO].text, *path = values[AT_DB].text;
    if (name == NULL || path == NULL)
        exit_with_error("--scenario and --db are required; --help lists all options");
    const struct scenario *scenario = scenario_find(name);
    if (scenario == NULL)
        exit_with_error("unknown scenario %s; --list names all", name);
    const struct engine *engine = find_engine_or_exit(values[AT_ENGINE].text);

    /* This fails for an existing directory, so that no scenario writes into somebody's store. */
    if (mkdir(path, 0700) != 0)
        exit_with_error("cannot create %s: %s", path, strerror(errno));

    const size_t memtable_bytes = values[AT_MEMTABLE_BYTES].number;
    const struct engine_settings settings = {
        .path = path,
        .create = true,
        .cache_bytes = max_u64(MEMTABLES_PER_CACHE * memtable_bytes, CACHE_BYTES_MIN),
        .memtable_bytes = memtable_bytes,
        .compaction = (enum engine_compaction)values[AT_COMPACTION].number,
        .is_scaled_production = true,
        .expiring_prefix = scenario->expiring_prefix,
    };
    const struct scenario_length length = {
        .percent = values[AT_LENGTH].number,
        .duration_ms = values[AT_DURATION].number,
    };
    struct client client;
    client_open(&client, engine, &settings, scenario->has_heartbeat);
    scenario->run(&client, &length);
    const struct client_costs costs = client_finish_measuring(&client);
    client_close(&client);

    printf("write_amplification %.4f\n", costs.write_amplification);
    printf("space_amplification %.4f\n", costs.space_amplification);
    printf("cpu_seconds %.4f\n", costs.cpu_seconds);
}

int main(int count, char **arguments)
{
    struct flag_value values[ARRAY_COUNT(flags)] = {[AT_ENGINE].text = "varve"};
    struct command_line line = {flags, ARRAY_COUNT(flags), values};
    struct varve_error error = {0};
    if (flags_ask_for_help(count, arguments))
        print_help();
    else if (flags_parse(&line, count, arguments, &error) != VARVE_OK)
        exit_with_error("%s", error.text);
    else if (values[AT_LIST].given)
        print_scenario_names();
    else
        measure_and_print(values);

    if (ferror(stdout) != 0 || fclose(stdout) != 0)
        exit_with_error("cannot write the output");
    return EXIT_SUCCESS;
}

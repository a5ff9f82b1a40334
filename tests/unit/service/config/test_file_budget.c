/* File descriptors are divided so that the store always has enough. */
#include "service/config/auto_settings.h"

#include "support.h"

#define AUTO 0u

struct open_files {
    size_t tables, connections;
};

static struct service_config config;
static struct machine_limits machine = {.cores = 4, .memory_bytes = UINT64_MAX};
static int warnings;

static void count_warning(void *context, enum varve_log_level level, const char *text)
{
    warnings++;
}

/* Resolves `config` for a server that starts with this many descriptors and these settings. */
static void start_with(size_t files, struct open_files set)
{
    config_init(&config);
    config.engine.max_open_tables = set.tables;
    config.max_connections = set.connections;
    machine.files = files;
    warnings = 0;
    auto_settings_resolve(&config, &machine, &(struct log){count_warning});
}

/* 256 descriptors are reserved, and 64 are for refusals. Each lowered limit gets a warning. */
static const struct division {
    const char *name;
    size_t files;
    struct open_files set, used;
    int warnings;
} divisions[] = {
    {"ample descriptors", 1 << 20, {4000, 4096}, {4000, 4096}},
    {"tables get what connections do not need", 1024, {4000, 8}, {1024 - 256 - 64 - 8, 8}, 1},
    {"set tables get three quarters at most", 65536, {60000, 8}, {49152, 8}, 1},
    {"few descriptors are halved",
     4096,
     {AUTO, AUTO},
     {(4096 - 256) / 2, (4096 - 256) / 2 - 64},
     2},
    {"automatic tables give way", 4096, {AUTO, 3000}, {4096 - 256 - 64 - 3000, 3000}, 1},
    {"but they keep an eighth", 1024, {AUTO, 3000}, {768 / 8, 768 / 8 * 7 - 64}, 2},
    {"automatic connections give way", 4096, {3000, AUTO}, {3000, 4096 - 256 - 64 - 3000}, 1},
    {"4,000 tables do not give way to forwarded requests", 9000, {AUTO, AUTO}, {4000, 4096}},
    {"more tables do", 16384, {AUTO, AUTO}, {16384 - 256 - 64 - 4096 - 4096 / 3, 4096}},
    {"the unit's limit: three quarters", 65536, {AUTO, AUTO}, {49152, 4096}},
    {"never more than the setting's maximum", 1 << 20, {AUTO, AUTO}, {100000, 4096}},
};

TEST_EACH(open_tables_and_connections_share_the_descriptors, expected, divisions)
{
    start_with(expected->files, expected->set);

    ck_assert_uint_eq(config.engine.max_open_tables, expected->used.tables);
    ck_assert_uint_eq(config.max_connections, expected->used.connections);
    ck_assert_int_eq(warnings, expected->warnings);
}

/* A loop takes five descriptors for each port, and the store reserves 40 beside them. */
static const struct loop_count {
    const char *name;
    struct machine_limits machine;
    bool has_resp_port;
    size_t set, used;
} loop_counts[] = {
    {"one for two cores", {192, CONFIG_GIB(512), 65536}, true, AUTO, 96},
    {"one for 512 MiB", {192, CONFIG_GIB(8), 65536}, true, AUTO, 16},
    {"a quarter of the descriptors", {384, CONFIG_GIB(512), 1024}, false, AUTO, (256 - 40) / 5},
    {"half as many for two ports", {384, CONFIG_GIB(512), 1024}, true, AUTO, (256 - 40) / 10},
    {"eight cores always get four", {8, CONFIG_MIB(128), 128}, true, AUTO, 4},
    {"so do more cores", {192, CONFIG_MIB(128), 128}, true, AUTO, 4},
    {"one core", {1, CONFIG_MIB(128), 128}, true, AUTO, 1},
    {"an explicit setting wins", {192, CONFIG_MIB(256), 1024}, true, 64, 64},
};

TEST_EACH(event_loops_follow_cores_memory_and_descriptors, row, loop_counts)
{
    config_init(&config);
    config.http_threads = row->set;
    if (row->has_resp_port)
        strcpy(config.resp_listen, "127.0.0.1:6379");

    auto_settings_resolve(&config, &row->machine, &(struct log){0});

    ck_assert_uint_eq(config.http_threads, row->used);
}

TEST(reload_warns_that_it_cannot_take_descriptors_from_the_open_store)
{
    start_with(65536, (struct open_files){AUTO, AUTO}); /* the tables get three quarters */

    config.max_connections = 30000;
    auto_settings_resolve_reloadable(&config, &machine, &(struct log){count_warning});

    ck_assert_uint_eq(config.max_connections, 65536 / 4 - 256 - 64);
    ck_assert_int_eq(warnings, 1);
}

/* Whatever the descriptor limit is, connections and tables each get some, and the sum stays
 * below the limit. */
TEST(tables_and_connections_both_get_some_descriptors_under_any_limit)
{
    enum { TABLES_MIN = 16 }; /* the smallest valid max_open_tables, so asked[0] is skipped */
    static const size_t asked[] = {1, TABLES_MIN, 100, 4096, 1000000};

    for (size_t files = 96; files < 6000; files += 7) {
        for (size_t c = 0; c < COUNT_OF(asked); c++) {
            for (size_t t = 1; t < COUNT_OF(asked); t++) {
                start_with(files, (struct open_files){asked[t], asked[c]});

                const size_t served = config.max_connections,
                             tables = config.engine.max_open_tables;
                ck_assert_uint_ge(served, 1);
                ck_assert_uint_le(served, asked[c]);
                ck_assert_uint_ge(tables, TABLES_MIN);
                ck_assert_uint_le(tables, asked[t]);
                ck_assert_uint_lt(
                    served + auto_settings_extra_connections(&config, &machine) + tables, files);
            }
        }
    }
}

/* The service finds cgroup memory limits and fits the settings that are "auto" to them. */
#include "service/config/auto_settings.h"

#include <stdio.h>
#include <sys/stat.h>

#include "os/system_info.h"
#include "sizes.h"
#include "support.h"
#include "tmpdir.h"

#define NO_LIMIT UINT64_MAX
#define GIB(n) (1024 * MIB(n))

static struct tmpdir dir; /* stands for /sys/fs/cgroup */

static void write_text(const char *name, const char *text)
{
    FILE *file = fopen(tmpdir_path(&dir, name), "w");
    ck_assert_ptr_nonnull(file);
    ck_assert_int_ge(fputs(text, file), 0);
    ck_assert_int_eq(fclose(file), 0);
}

/* Returns the memory limit of a process whose /proc/self/cgroup has the text `list`. */
static uint64_t memory_limit_in_cgroups(const char *list)
{
    char path[TMPDIR_PATH_BYTES + 16];
    write_text("list", list);
    snprintf(path, sizeof path, "%s", tmpdir_path(&dir, "list"));
    return memory_limit_read(path, dir.path);
}

TEST(missing_or_malformed_cgroup_list_means_no_memory_limit)
{
    tmpdir_make(&dir);
    ck_assert(memory_limit_read("/nonexistent", dir.path) == NO_LIMIT);
    ck_assert(memory_limit_in_cgroups("") == NO_LIMIT);
    ck_assert(memory_limit_in_cgroups("0::/\n") == NO_LIMIT);
    ck_assert(memory_limit_in_cgroups("no group\n0:\n::::\n") == NO_LIMIT);
    tmpdir_remove(&dir);
}

TEST(lowest_memory_limit_of_a_v2_cgroup_and_its_ancestors_applies)
{
    tmpdir_make(&dir);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod"), 0700), 0);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod/one"), 0700), 0);
    write_text("pod/memory.max", "300000000\n");
    write_text("pod/one/memory.max", "max\n");

    ck_assert_uint_eq(memory_limit_in_cgroups("0::/pod/one\n"), 300000000);

    write_text("pod/one/memory.max", "200000000\n");
    ck_assert_uint_eq(memory_limit_in_cgroups("0::/pod/one\n"), 200000000);
    ck_assert_uint_eq(memory_limit_in_cgroups("0::/pod\n"), 300000000);
    tmpdir_remove(&dir);
}

TEST(memory_high_is_a_limit_like_memory_max)
{
    tmpdir_make(&dir);
    write_text("memory.max", "300000000\n");

    write_text("memory.high", "200000000\n");
    ck_assert_uint_eq(memory_limit_in_cgroups("0::/\n"), 200000000);

    write_text("memory.high", "max\n");
    ck_assert_uint_eq(memory_limit_in_cgroups("0::/\n"), 300000000);
    tmpdir_remove(&dir);
}

/* In a container, the own group is mounted as the root, so its listed path does not exist. */
TEST(v1_memory_limit_is_found_at_the_root_in_a_container)
{
    tmpdir_make(&dir);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "memory"), 0700), 0);
    write_text("memory/memory.limit_in_bytes", "100000000\n");

    ck_assert_uint_eq(memory_limit_in_cgroups("5:cpu,cpuacct:/x\n4:memory:/docker/0123\n"),
                      100000000);
    ck_assert(memory_limit_in_cgroups("5:cpu,cpuacct:/x\n") == NO_LIMIT); /* no memory group */
    tmpdir_remove(&dir);
}

/* Like memory_limit_in_cgroups, for the number of cores. */
static uint64_t core_limit_in_cgroups(const char *list)
{
    char path[TMPDIR_PATH_BYTES + 16];
    write_text("list", list);
    snprintf(path, sizeof path, "%s", tmpdir_path(&dir, "list"));
    return core_limit_read(path, dir.path);
}

/* The file cpu.max has the quota and the period, both in microseconds. */
TEST(v2_cpu_quota_of_an_ancestor_is_rounded_up_to_whole_cores)
{
    tmpdir_make(&dir);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod"), 0700), 0);
    write_text("pod/cpu.max", "max 100000\n");
    ck_assert(core_limit_in_cgroups("0::/pod\n") == NO_LIMIT);

    write_text("cpu.max", "250000 100000\n");
    ck_assert_uint_eq(core_limit_in_cgroups("0::/pod\n"), 3); /* 2.5, rounded up */
    tmpdir_remove(&dir);
}

TEST(v1_cpu_quota_divided_by_its_period_gives_the_cores)
{
    tmpdir_make(&dir);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "cpu"), 0700), 0);
    write_text("cpu/cpu.cfs_period_us", "100000\n");

    write_text("cpu/cpu.cfs_quota_us", "-1\n");
    ck_assert(core_limit_in_cgroups("5:cpu,cpuacct:/x\n") == NO_LIMIT);

    write_text("cpu/cpu.cfs_quota_us", "400000\n");
    ck_assert_uint_eq(core_limit_in_cgroups("5:cpuacct,cpu:/x\n"), 400000 / 100000);
    ck_assert(core_limit_in_cgroups("3:cpuset:/x\n") ==
              NO_LIMIT); /* another controller than "cpu" */
    tmpdir_remove(&dir);
}

static void count_warning(void *count, enum varve_log_level level, const char *text)
{
    ++*(int *)count;
}

/* Resolves the settings for a process with this much memory. Returns the number of warnings. */
static int resolve_for(uint64_t memory, struct service_config *config)
{
    struct machine_limits machine = MACHINE_AMPLE;
    machine.memory_bytes = memory;
    int warnings = 0;
    auto_settings_resolve(config, &machine, &(struct log){count_warning, &warnings});
    ck_assert_int_eq(varve_options_check(&config->engine, NULL), VARVE_OK);
    return warnings;
}

/* The rules are in config/varved.conf. Sizes are in MiB, and 0 is "auto". */
static const struct sizing {
    const char *name;
    uint64_t memory;
    struct sizes {
        size_t memtable, cache, budget, bodies, responses, connections;
    } set, used;
    int warnings;
} sizings[] = {
    {"a small machine", MIB(256), {0}, {16, 32, 128, 32, 32, 682}},
    {"bodies keep room for the largest one", MIB(128), {0}, {8, 16, 64, 32, 16, 341}},
    {"a large machine", GIB(8), {0}, {64, 1536, 2112, 256, 256, 4096}},
    {"unknown memory", NO_LIMIT, {0}, {64, 256, 832, 256, 256, 4096}},
    {"the sizes of a large machine on a small one",
     MIB(256),
     {64, 256, 0, 256, 256, 4096},
     {64, 256, 4 * 64 + 256 + 32, 256, 256, 4096},
     .warnings = 1},
    {"a set cache leaves the memtables automatic",
     MIB(512),
     {.cache = 300},
     {32, 300, 4 * 32 + 300 + 64, 64, 64, 1365},
     .warnings = 1},
    {"fewer connections pay for more responses",
     MIB(256),
     {.responses = 64, .connections = 100},
     {16, 32, 128, 32, 64, 100}},
    {"a set budget is divided", GIB(8), {.budget = 200}, {200 / 8, 200 / 2, 200, 256, 256, 4096}},
    {"the cache leaves room for two set memtables",
     GIB(8),
     {.memtable = 64, .budget = 200},
     {64, 200 - 2 * 64, 200, 256, 256, 4096}},
    {"two memtables fit beside a set cache",
     GIB(8),
     {.cache = 180, .budget = 200},
     {(200 - 180) / 2, 180, 200, 256, 256, 4096}},
};

TEST_EACH(set_sizes_stay_and_automatic_ones_follow_the_memory, sizing, sizings)
{
    struct service_config config;
    config_init(&config);
    config.engine.memtable_bytes = MIB(sizing->set.memtable);
    config.engine.block_cache_bytes = MIB(sizing->set.cache);
    config.engine.memory_budget_bytes = MIB(sizing->set.budget);
    config.bodies_in_flight_bytes = MIB(sizing->set.bodies);
    config.responses_in_flight_bytes = MIB(sizing->set.responses);
    config.max_connections = sizing->set.connections;

    const int warnings = resolve_for(sizing->memory, &config);

    ck_assert_int_eq(warnings, sizing->warnings);
    ck_assert_uint_eq(config.engine.memtable_bytes, MIB(sizing->used.memtable));
    ck_assert_uint_eq(config.engine.block_cache_bytes, MIB(sizing->used.cache));
    ck_assert_uint_eq(config.engine.memory_budget_bytes, MIB(sizing->used.budget));
    ck_assert_uint_eq(config.bodies_in_flight_bytes, MIB(sizing->used.bodies));
    ck_assert_uint_eq(config.responses_in_flight_bytes, MIB(sizing->used.responses));
    ck_assert_uint_eq(config.max_connections, sizing->used.connections);
}

TEST(defaults_give_the_store_at_most_half_of_any_memory_without_a_warning)
{
    for (uint64_t memory = MIB(32); memory < GIB(100000); memory += memory / 16) {
        struct service_config config;
        config_init(&config);

        ck_assert_int_eq(resolve_for(memory, &config), 0);

        ck_assert_uint_le(config.engine.memory_budget_bytes, memory / 2);
    }
}

static const struct machine {
    const char *name;
    size_t cores;
    uint64_t memory, store_budget;
    struct machine_defaults expected; /* workers, compaction_workers, keep_large_buffers */
} machines[] = {
    {"one core gets the minimum", 1, GIB(1), 0, {4, 1, false}},
    {"two cores with ample memory", 2, GIB(24), 0, {4, 1, true}},
    {"16 cores", 16, GIB(64), 0, {16, 16 / 4, true}},
    {"at most 32 cores count", 64, GIB(256), 0, {32, 32 / 4, true}},
    {"many cores with memory for two", 64, MIB(512), 0, {4, 1, false}},
    {"a small store budget on a large machine", 64, GIB(256), MIB(64), {4, 1, false}},
};

/* A core counts if there are 256 MiB for it. Each gets a worker, and four get a compaction worker,
 * with a minimum of four and one. Large buffers are kept from 3 GiB on. */
TEST_EACH(default_threads_follow_the_cores_that_have_memory, machine, machines)
{
    const struct machine_defaults found = machine_defaults_choose(
        &(struct machine_limits){machine->cores, machine->memory}, machine->store_budget);

    ck_assert_uint_eq(found.workers, machine->expected.workers);
    ck_assert_uint_eq(found.compaction_workers, machine->expected.compaction_workers);
    ck_assert_int_eq(found.keep_large_buffers, machine->expected.keep_large_buffers);
}

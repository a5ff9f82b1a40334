/* The service finds cgroup memory limits and shrinks the store's default sizes to fit them. */
#include "service/config/budgets.h"

#include <stdio.h>
#include <sys/stat.h>

#include "service/config/config.h"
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

static size_t automatic_cache(uint64_t limit, size_t budget)
{
    struct varve_options options;
    varve_options_init(&options);
    options.block_cache_bytes = 0;
    options.memory_budget_bytes = budget;
    (void)memory_budget_fit(limit, &options);
    ck_assert_int_eq(varve_options_check(&options, NULL), VARVE_OK);
    return options.block_cache_bytes;
}

TEST(automatic_block_cache_follows_the_memory_of_the_process)
{
    const size_t no_budget = 0, default_bytes = MIB(256), most_bytes = GIB(1024);

    /* With little memory it gets an eighth. */
    ck_assert_uint_eq(automatic_cache(MIB(800), no_budget), MIB(800) / 8);
    ck_assert_uint_eq(automatic_cache(GIB(2), no_budget), default_bytes);

    /* With much memory it gets a quarter of what exceeds 2 GiB, if the amount is known. */
    ck_assert_uint_eq(automatic_cache(GIB(18), no_budget), GIB(18 - 2) / 4);
    ck_assert_uint_eq(automatic_cache(NO_LIMIT - 1, no_budget), most_bytes);
    ck_assert_uint_eq(automatic_cache(NO_LIMIT, no_budget), default_bytes);
}

TEST(automatic_block_cache_takes_half_of_a_budget_but_leaves_two_memtables)
{
    const size_t memory = GIB(18), memtable_bytes = MIB(64); /* the default */

    ck_assert_uint_eq(automatic_cache(memory, /* budget */ MIB(1000)), MIB(1000) / 2);
    ck_assert_uint_eq(automatic_cache(memory, /* budget */ MIB(200)),
                      MIB(200) - 2 * memtable_bytes);
}

TEST(default_sizes_shrink_if_they_need_more_than_half_of_the_memory)
{
    const uint64_t needed = 3 * MIB(256); /* the memtables, the block cache and the write queue */
    const uint64_t budget_min = MIB(8);   /* they never shrink below this */

    for (uint64_t limit = MIB(1); limit < MIB(4096); limit += MIB(7)) {
        struct varve_options options;
        varve_options_init(&options);
        const struct varve_options before = options;

        bool shrunk = memory_budget_fit(limit, &options);

        ck_assert_int_eq(varve_options_check(&options, NULL), VARVE_OK);
        ck_assert_int_eq(shrunk, limit < 2 * needed);
        ck_assert_uint_le(options.memory_budget_bytes,
                          limit / 2 < budget_min ? budget_min : limit / 2);
        ck_assert(shrunk || options.block_cache_bytes == before.block_cache_bytes);
    }
}

TEST(sizes_do_not_shrink_if_the_operator_has_set_a_larger_cache_or_a_budget)
{
    const uint64_t memory = MIB(600); /* too little for the defaults */
    struct varve_options options;

    varve_options_init(&options);
    options.block_cache_bytes = MIB(512);
    ck_assert(!memory_budget_fit(memory, &options));

    varve_options_init(&options);
    options.memory_budget_bytes = MIB(500);
    ck_assert(!memory_budget_fit(memory, &options));
    ck_assert_uint_eq(options.block_cache_bytes, MIB(256)); /* the default */
}

TEST(default_memory_for_requests_shrinks_to_an_eighth_but_fits_one_body)
{
    const size_t standard = MIB(256), one_body = MIB(32), chosen = MIB(300);

    ck_assert_uint_eq(memory_budget_in_flight(NO_LIMIT, standard, one_body), standard);
    ck_assert_uint_eq(memory_budget_in_flight(MIB(800), standard, one_body), MIB(800) / 8);
    ck_assert_uint_eq(memory_budget_in_flight(MIB(80), standard, one_body), one_body);

    /* A value above the default is the operator's choice, and is kept. */
    ck_assert_uint_eq(memory_budget_in_flight(MIB(800), chosen, one_body), chosen);
}

TEST(default_connections_shrink_in_proportion_below_one_and_a_half_gib)
{
    struct service_config config;
    config_init(&config);
    const size_t standard = config.max_connections, chosen = 4000;

    ck_assert_uint_eq(memory_budget_connections(UINT64_MAX, standard), standard);
    ck_assert_uint_eq(memory_budget_connections(/* unknown */ 0, standard), standard);
    ck_assert_uint_eq(memory_budget_connections(MIB(1536), standard), standard);
    ck_assert_uint_eq(memory_budget_connections(MIB(1536) / 6, standard), standard / 6);

    /* A number that the operator has chosen is kept. */
    ck_assert_uint_eq(memory_budget_connections(MIB(256), chosen), chosen);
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
    const struct machine_defaults found =
        machine_defaults_choose(machine->cores, machine->memory, machine->store_budget);

    ck_assert_uint_eq(found.workers, machine->expected.workers);
    ck_assert_uint_eq(found.compaction_workers, machine->expected.compaction_workers);
    ck_assert_int_eq(found.keep_large_buffers, machine->expected.keep_large_buffers);
}

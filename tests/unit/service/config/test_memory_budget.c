/* The service finds cgroup memory limits and shrinks the store's default sizes to fit them. */
#include "service/config/budgets.h"

#include <stdio.h>
#include <sys/stat.h>

#include "service/config/config.h"
#include "sizes.h"
#include "support.h"
#include "tmpdir.h"

static struct tmpdir dir;

static void write_text(const char *name, const char *text)
{
    FILE *file = fopen(tmpdir_path(&dir, name), "w");
    ck_assert_ptr_nonnull(file);
    ck_assert_int_ge(fputs(text, file), 0);
    ck_assert_int_eq(fclose(file), 0);
}

static uint64_t limit_with(const char *list)
{
    char path[TMPDIR_PATH_BYTES + 16];
    write_text("list", list);
    snprintf(path, sizeof path, "%s", tmpdir_path(&dir, "list"));
    return memory_limit_read(path, dir.path);
}

TEST(test_limits_of_groups)
{
    tmpdir_make(&dir);
    ck_assert(memory_limit_read("/nonexistent", dir.path) == UINT64_MAX);
    ck_assert(limit_with("") == UINT64_MAX);
    ck_assert(limit_with("0::/\n") == UINT64_MAX);
    ck_assert(limit_with("no group\n0:\n::::\n") == UINT64_MAX);

    /* cgroup v2: the lowest limit of the group and its ancestors applies. */
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod"), 0700), 0);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod/one"), 0700), 0);
    write_text("pod/memory.max", "300000000\n");
    write_text("pod/one/memory.max", "max\n");
    ck_assert_uint_eq(limit_with("0::/pod/one\n"), 300000000);
    write_text("pod/one/memory.max", "200000000\n");
    ck_assert_uint_eq(limit_with("0::/pod/one\n"), 200000000);
    ck_assert_uint_eq(limit_with("0::/pod\n"), 300000000);

    /* cgroup v1 in a container: the container's own group is mounted as the root. */
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "memory"), 0700), 0);
    write_text("memory/memory.limit_in_bytes", "100000000\n");
    ck_assert_uint_eq(limit_with("5:cpu,cpuacct:/x\n4:memory:/docker/0123\n"), 100000000);
    ck_assert(limit_with("5:cpu,cpuacct:/x\n") == UINT64_MAX);
    tmpdir_remove(&dir);
}

static uint64_t cores_with(const char *list)
{
    char path[TMPDIR_PATH_BYTES + 16];
    write_text("list", list);
    snprintf(path, sizeof path, "%s", tmpdir_path(&dir, "list"));
    return core_limit_read(path, dir.path);
}

TEST(test_quotas_of_groups)
{
    tmpdir_make(&dir);
    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "pod"), 0700), 0);
    write_text("pod/cpu.max", "max 100000\n");
    ck_assert(cores_with("0::/pod\n") == UINT64_MAX);
    write_text("cpu.max", "250000 100000\n");
    ck_assert_uint_eq(cores_with("0::/pod\n"), 3);

    ck_assert_int_eq(mkdir(tmpdir_path(&dir, "cpu"), 0700), 0);
    write_text("cpu/cpu.cfs_period_us", "100000\n");
    write_text("cpu/cpu.cfs_quota_us", "-1\n");
    ck_assert(cores_with("5:cpu,cpuacct:/x\n") == UINT64_MAX);
    write_text("cpu/cpu.cfs_quota_us", "400000\n");
    ck_assert_uint_eq(cores_with("5:cpuacct,cpu:/x\n"), 4);
    ck_assert(cores_with("3:cpuset:/x\n") == UINT64_MAX);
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

TEST(test_cache_follows_memory)
{
    ck_assert_uint_eq(automatic_cache(MIB(800), 0), MIB(100));
    ck_assert_uint_eq(automatic_cache(MIB(2048), 0), MIB(256));
    ck_assert_uint_eq(automatic_cache(MIB(18 << 10), 0), MIB(4096));
    ck_assert_uint_eq(automatic_cache(UINT64_MAX - 1, 0), MIB(1 << 20));
    ck_assert_uint_eq(automatic_cache(UINT64_MAX, 0), MIB(256));
    ck_assert_uint_eq(automatic_cache(MIB(18 << 10), MIB(1000)), MIB(500));
    ck_assert_uint_eq(automatic_cache(MIB(18 << 10), MIB(200)), MIB(72));
}

TEST(test_defaults_shrink)
{
    for (uint64_t limit = MIB(1); limit < MIB(4096); limit += MIB(7)) {
        struct varve_options options;
        varve_options_init(&options);
        const struct varve_options before = options;
        bool shrunk = memory_budget_fit(limit, &options);
        ck_assert_int_eq(varve_options_check(&options, NULL), VARVE_OK);
        ck_assert_int_eq(shrunk, limit < MIB(2 * (256 + 256 + 256)));
        ck_assert_uint_le(options.memory_budget_bytes, limit < MIB(16) ? MIB(8) : limit / 2);
        ck_assert(shrunk || options.block_cache_bytes == before.block_cache_bytes);
    }
}

TEST(test_explicit_sizes_are_kept)
{
    struct varve_options options;
    varve_options_init(&options);
    options.block_cache_bytes = MIB(512);
    ck_assert(!memory_budget_fit(MIB(600), &options));
    varve_options_init(&options);
    options.memory_budget_bytes = MIB(500);
    ck_assert(!memory_budget_fit(MIB(600), &options));
    ck_assert_uint_eq(options.block_cache_bytes, MIB(256));
}

TEST(test_requests_in_flight)
{
    ck_assert_uint_eq(memory_budget_in_flight(UINT64_MAX, MIB(256), MIB(32)), MIB(256));
    ck_assert_uint_eq(memory_budget_in_flight(MIB(800), MIB(256), MIB(32)), MIB(100));
    ck_assert_uint_eq(memory_budget_in_flight(MIB(80), MIB(256), MIB(32)), MIB(32));
    ck_assert_uint_eq(memory_budget_in_flight(MIB(800), MIB(300), MIB(32)), MIB(300));
}

TEST(test_default_connections_shrink_below_one_and_a_half_gib)
{
    struct service_config config;
    config_init(&config);
    const size_t standard = config.max_connections, chosen = 4000;
    ck_assert_uint_eq(memory_budget_connections(UINT64_MAX, standard), standard);
    ck_assert_uint_eq(memory_budget_connections(/* unknown */ 0, standard), standard);
    ck_assert_uint_eq(memory_budget_connections(MIB(1536), standard), standard);
    ck_assert_uint_eq(memory_budget_connections(MIB(1536) / 6, standard), standard / 6);
    ck_assert_uint_eq(memory_budget_connections(MIB(256), chosen), chosen);
}

TEST(test_threads_follow_the_cores_that_have_memory)
{
    const struct {
        size_t cores, mib, budget_mib;
        struct machine_defaults expected;
    } cases[] = {
        {1, 1024, 0, {4, 1, false}},   {2, 24576, 0, {4, 1, true}},
        {16, 65536, 0, {16, 4, true}}, {64, 262144, 0, {32, 8, true}},
        {64, 512, 0, {4, 1, false}},   {64, 262144, 64, {4, 1, false}},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const struct machine_defaults found =
            machine_defaults_choose(cases[i].cores, MIB(cases[i].mib), MIB(cases[i].budget_mib));
        ck_assert_uint_eq(found.workers, cases[i].expected.workers);
        ck_assert_uint_eq(found.compaction_workers, cases[i].expected.compaction_workers);
        ck_assert_int_eq(found.keep_large_buffers, cases[i].expected.keep_large_buffers);
    }
}

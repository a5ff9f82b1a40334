/* Tests the scheduling and timing of operations, pause detection and the progress line. Most tests
 * pass in timestamps instead of reading the clock. */
#include <string.h>

#include "pace.h"
#include "process.h"
#include "suite.h"
#include "watch.h"

#define MS 1000000u
#define S 1000000000u
#define BEGIN ((uint64_t)77 * S)

static struct pace make(uint64_t rate, uint64_t threads, uint64_t index)
{
    return (struct pace){.count = 1000,
                         .rate = rate,
                         .threads = threads,
                         .index = index,
                         .begin_ns = BEGIN,
                         .since_ns = BEGIN};
}

TEST(threads_share_the_rate)
{
    for (uint64_t index = 0; index < 3; index++) {
        struct pace pace = make(1000, 3, index);
        for (uint64_t i = 0; i < 5; i++)
            ck_assert_uint_eq(pace_intended_ns(&pace, i), BEGIN + (3 * i + index) * MS);
    }
    struct pace pace = make(3, 1, 0);
    ck_assert_uint_eq(pace_intended_ns(&pace, 1), BEGIN + 333333333);
    ck_assert_uint_eq(pace_intended_ns(&pace, 3000000000000), BEGIN + (uint64_t)1000000000000 * S);
}

/* The second operation is slow. The four operations scheduled meanwhile start late, and their
 * latency includes the delay. */
TEST(latency_includes_the_delay)
{
    static const struct {
        uint64_t now_ms, start_ms, end_ms, took_ms;
    } ops[] = {
        {0, 0, 2, 2},     {2, 10, 55, 45}, {55, 55, 56, 36}, {56, 56, 57, 27},
        {57, 57, 58, 18}, {58, 58, 59, 9}, {59, 60, 61, 1},
    };
    struct pace pace = make(100, 1, 0);
    for (size_t i = 0; i < sizeof ops / sizeof ops[0]; i++) {
        uint64_t start_ns = 0;
        ck_assert(pace_plan(&pace, BEGIN + ops[i].now_ms * MS, &start_ns));
        ck_assert_uint_eq(start_ns, BEGIN + ops[i].start_ms * MS);
        ck_assert_uint_eq(pace_end(&pace, BEGIN + ops[i].end_ms * MS), ops[i].took_ms * MS);
    }
}

TEST(without_a_rate_operations_are_back_to_back)
{
    struct pace pace = make(0, 2, 1);
    uint64_t start_ns = 0;
    for (uint64_t i = 0; i < 3; i++) {
        ck_assert(pace_plan(&pace, BEGIN + 7 * i * MS, &start_ns));
        ck_assert_uint_eq(start_ns, BEGIN + 7 * i * MS);
        ck_assert_uint_eq(pace_end(&pace, BEGIN + 7 * (i + 1) * MS), 7 * MS);
    }
}

TEST(run_ends_by_count_or_time)
{
    struct pace pace = make(0, 1, 0);
    uint64_t start_ns = 0;
    pace.count = 2;
    ck_assert(pace_plan(&pace, BEGIN, &start_ns));
    ck_assert(pace_plan(&pace, BEGIN + 1, &start_ns));
    ck_assert(!pace_plan(&pace, BEGIN + 2, &start_ns));

    pace = make(0, 1, 0);
    pace.duration_ns = S;
    ck_assert(pace_plan(&pace, BEGIN + S - 1, &start_ns));
    ck_assert(!pace_plan(&pace, BEGIN + S, &start_ns));

    /* An operation that is scheduled exactly at the end of the run is dropped, not waited for. */
    pace = make(10, 1, 0);
    pace.duration_ns = S;
    for (size_t i = 0; i < 10; i++)
        ck_assert(pace_plan(&pace, BEGIN, &start_ns));
    ck_assert(!pace_plan(&pace, BEGIN, &start_ns));
    /* Operations that are still overdue when the run ends are dropped too. */
    pace = make(10, 1, 0);
    pace.duration_ns = S;
    ck_assert(!pace_plan(&pace, BEGIN + S, &start_ns));
}

/* Tests both ways of waiting: sleeping and polling the clock. */
TEST(no_operation_starts_early)
{
    static const uint64_t rates[] = {500, 20000};
    for (size_t k = 0; k < 2; k++) {
        struct pace pace = make(rates[k], 1, 0);
        pace_begin(&pace, process_now_ns());
        for (uint64_t i = 0; i < 20; i++) {
            ck_assert(pace_next(&pace));
            ck_assert_uint_ge(process_now_ns(), pace_intended_ns(&pace, i));
            ck_assert_uint_eq(pace.since_ns, pace_intended_ns(&pace, i));
        }
    }
}

TEST(pauses_are_measured_over_all_threads)
{
    static struct flow flow;
    flow_begin(&flow, BEGIN);
    ck_assert_uint_eq(flow.longest_pause_ns, 0);
    flow_note(&flow, 0, 1, BEGIN + 30 * MS); /* the first pause is measured from BEGIN */
    ck_assert_uint_eq(flow.longest_pause_ns, 30 * MS);
    /* Each thread pauses for 80 ms, but they alternate, so the longest pause is 40 ms. */
    for (uint64_t i = 1; i <= 10; i++)
        flow_note(&flow, i % 2, i, BEGIN + (30 + 40 * i) * MS);
    ck_assert_uint_eq(flow.longest_pause_ns, 40 * MS);
    /* A completion that is reported out of order adds no pause. */
    flow_note(&flow, 1, 11, BEGIN + 300 * MS);
    flow_note(&flow, 0, 12, BEGIN + 460 * MS);
    ck_assert_uint_eq(flow.longest_pause_ns, 40 * MS);
    ck_assert_uint_eq(flow_ops(&flow), 12 + 11);
    flow_begin(&flow, BEGIN + S);
    ck_assert_uint_eq(flow.longest_pause_ns + flow_ops(&flow), 0);
}

TEST(completions_within_the_grain_count_as_one)
{
    static struct flow flow;
    flow_begin(&flow, BEGIN);
    flow_note(&flow, 0, 1, BEGIN + MS);
    flow_note(&flow, 0, 2, BEGIN + MS + FLOW_GRAIN_NS - 1);
    flow_note(&flow, 0, 3, BEGIN + 5 * MS);
    ck_assert_uint_eq(flow.longest_pause_ns, 4 * MS);
    flow_note(&flow, 0, 4, BEGIN + 5 * MS + FLOW_GRAIN_NS);
    flow_note(&flow, 0, 5, BEGIN + 10 * MS);
    ck_assert_uint_eq(flow.longest_pause_ns, 5 * MS - FLOW_GRAIN_NS);
}

TEST(seconds_without_completions_are_counted)
{
    static struct flow flow;
    flow_begin(&flow, BEGIN);
    flow_note(&flow, 0, 1, BEGIN + 900 * MS);
    flow_note(&flow, 0, 2, BEGIN + 1900 * MS); /* seconds 0 and 1 both have an operation */
    ck_assert_uint_eq(flow.silent_seconds, 0);
    flow_note(&flow, 0, 3, BEGIN + 4100 * MS);
    ck_assert_uint_eq(flow.silent_seconds, 2);
    flow_note(&flow, 0, 4, BEGIN + (uint64_t)5 * S - 1);
    flow_note(&flow, 0, 5, BEGIN + (uint64_t)5 * S); /* 1 ns later, in the next second */
    flow_note(&flow, 0, 6, BEGIN + (uint64_t)6 * S);
    ck_assert_uint_eq(flow.silent_seconds, 2);
    flow_note(&flow, 0, 7, BEGIN + (uint64_t)9 * S);
    ck_assert_uint_eq(flow.silent_seconds, 4);
}

static const char *told(const struct progress *progress, uint64_t now_ns, uint64_t ops)
{
    static char text[100];
    progress_format(progress, now_ns, ops, text, sizeof text);
    return text;
}

TEST(progress_by_count_by_time_or_unknown)
{
    struct progress progress = {.workload = "readrandom", .ops = 4000};
    progress_begin(&progress, BEGIN);
    ck_assert_str_eq(told(&progress, BEGIN, 0), "readrandom: 0 operations, 0 %, 0 a second");
    ck_assert_str_eq(told(&progress, BEGIN + S / 2, 1000),
                     "readrandom: 1000 operations, 25 %, 2000 a second");
    progress.last_ns = BEGIN + S; /* the rate is measured from this update on */
    progress.last_ops = 1000;
    ck_assert_str_eq(told(&progress, BEGIN + (uint64_t)2 * S, 1500),
                     "readrandom: 1500 operations, 38 %, 500 a second");
    progress.duration_ns = (uint64_t)10 * S;
    ck_assert_str_eq(told(&progress, BEGIN + (uint64_t)2 * S, 1500),
                     "readrandom: 1500 operations, 20 %, 500 a second");
    ck_assert_ptr_nonnull(strstr(told(&progress, BEGIN + (uint64_t)11 * S, 1500), " 100 %"));
    progress.duration_ns = progress.ops = 0;
    progress.workload = "compact";
    ck_assert_str_eq(told(&progress, BEGIN + (uint64_t)3 * S, 0), "compact: 3 s");
}

/*
 * Runs a scenario for many seeds, or replays one.
 *
 *   PROGRAM        Runs a series of seeds, each in a child process, and lists those that failed.
 *                  VARVE_SEED selects another series, and VARVE_SEEDS its length. VARVE_FAILURES
 *                  is the number of failed seeds after which it gives up.
 *   PROGRAM SEED   Replays that seed, and prints its trace. It does not fork, which suits gdb.
 */
#include <stdarg.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/buf.h"
#include "budget.h"
#include "must.h"
#include "scheduler.h"

#define SEEDS_IN_A_SERIES 1000000
#define FAILURES_MAX 100 /* by default; a bug that fails more seeds is easy to reproduce */
#define EVENTS_MAX 256
/* Ends a loop without a scheduling point. A healthy seed takes a few seconds at worst. */
#define PROCESSOR_SECONDS_MAX 300

static bool is_replay;

/* Shared by all child processes, in which a string literal has the same address. */
static struct event {
    const char *name;
    uint64_t count;
} *events;

/* Returns the event of that name, which it adds if necessary. */
static struct event *find_event(const char *name)
{
    struct event *event = events;
    while (event->name != NULL && strcmp(event->name, name) != 0)
        event++;
    must(event < &events[EVENTS_MAX - 1]);
    event->name = name;
    return event;
}

void sim_count(const char *event, uint64_t count)
{
    find_event(event)->count += count;
}

static void PRINTF_LIKE(2, 0) print_line(const char *prefix, const char *format, va_list arguments)
{
    printf("%11.6f  %-26s %s", (double)sim_now() / SECOND, scheduler_current_name(), prefix);
    vprintf(format, arguments);
    putchar('\n');
}

void sim_trace(const char *format, ...)
{
    if (!is_replay)
        return;
    va_list arguments;
    va_start(arguments, format);
    print_line("", format, arguments);
    va_end(arguments);
}

void sim_fail(const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    print_line("FAILURE: ", format, arguments);
    va_end(arguments);
    _exit(EXIT_FAILURE);
}

void scheduler_fail_hang(const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    print_line("FAILURE: ", format, arguments);
    va_end(arguments);

    if (is_replay)
        scheduler_print_stacks();
    _exit(EXIT_FAILURE);
}

void sim_check_ok(enum varve_status status, const char *call)
{
    CHECK(status == VARVE_OK, "%s returns %s", call, varve_status_name(status));
}

static void *run_scenario(void *context)
{
    const struct scenario *scenario = context;
    scenario->run();

    /* Any difference between two runs of a seed would change the last random number. */
    sim_trace("passed after %" PRIu64 " steps; the next random number is %" PRIu64,
              scheduler_steps(), random_below(UINT64_MAX));
    sim_count("scheduling points", scheduler_steps());
    _exit(EXIT_SUCCESS); /* without the check for leaks: a crashed machine frees nothing */
}

static bool seed_passes(const struct scenario *scenario, uint64_t seed)
{
    const pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        (void)setrlimit(RLIMIT_CPU, &(struct rlimit){PROCESSOR_SECONDS_MAX, PROCESSOR_SECONDS_MAX});
        scheduler_run(seed, run_scenario, (void *)scenario);
    }

    int status = 0;
    must(waitpid(child, &status, 0) == child);
    if (WIFSIGNALED(status))
        printf("FAILURE: %s\n", strsignal(WTERMSIG(status)));
    return status == 0;
}

static bool has_required_events(const struct scenario *scenario)
{
    for (const char *const *name = scenario->required_events; *name != NULL; name++) {
        if (find_event(*name)->count == 0) {
            printf("FAILURE: no seed has had any \"%s\"\n", *name);
            return false;
        }
    }
    return true;
}

static bool series_passes(const struct scenario *scenario, const char *program)
{
    const uint64_t first = number_from_environment("VARVE_SEED", 0) * SEEDS_IN_A_SERIES;
    const uint64_t count = number_from_environment("VARVE_SEEDS", scenario->seeds);
    const uint64_t failures_max = number_from_environment("VARVE_FAILURES", FAILURES_MAX);
    struct buf failed_seeds = {0};
    uint64_t ran = 0, failures = 0;
    for (; ran < count && failures < failures_max; ran++) {
        if (seed_passes(scenario, first + ran))
            continue;
        printf("To replay it with a trace: '%s' %" PRIu64 "\n", program, first + ran);
        must_ok(buf_append_format(&failed_seeds, " %" PRIu64, first + ran));
        failures++;
    }

    for (const struct event *event = events; event->name != NULL; event++)
        printf("%12" PRIu64 " %s\n", event->count, event->name);
    printf("%12" PRIu64 " seeds from %" PRIu64 " on have passed\n", ran - failures, first);
    if (failures > 0) {
        printf("%12" PRIu64 " have FAILED:%.*s\n", failures, (int)failed_seeds.size,
               (const char *)failed_seeds.data);
        buf_deinit(&failed_seeds);
        return false;
    }

    /* A short series may miss an event by chance. */
    const bool is_short = count < scenario->seeds || budget_choose(true, false, false);
    return is_short ? ran > 0 : has_required_events(scenario);
}

int sim_main(int argc, char **argv, const struct scenario *scenario)
{
    setvbuf(stdout, NULL, _IOLBF, 0); /* a run may end at any point */
    events = mmap(NULL, EVENTS_MAX * sizeof *events, PROT_READ | PROT_WRITE,
                  MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    must(events != MAP_FAILED);
    if (argc == 1)
        return series_passes(scenario, argv[0]) ? EXIT_SUCCESS : EXIT_FAILURE;

    char *end = NULL;
    const uint64_t seed = strtoull(argv[1], &end, 10);
    if (argc > 2 || end == argv[1] || *end != '\0') {
        fprintf(stderr, "Usage: %s [SEED]\n", argv[0]);
        return EXIT_FAILURE;
    }
    is_replay = true;
    scheduler_run(seed, run_scenario, (void *)scenario);
}

/*
 * Runs all threads as coroutines of one real thread, in an order that the seed decides, and keeps
 * the virtual time. It replaces os/thread.c and os/clock.c.
 *
 * Half of the seeds switch to a random thread. The others always run the thread with the highest
 * priority, and change a priority now and then, so that one thread can fall far behind. That is
 * probabilistic concurrency testing (Burckhardt et al., 2010).
 */
#include "scheduler.h"

#include <errno.h>
#include <execinfo.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

#include "base/minmax.h"
#include "machine.h"
#include "must.h"
#include "os/clock.h"
#include "os/thread.h"
#include "prng.h"

#define THREADS_MAX 1024 /* at the same time */
#define STACK_BYTES ((size_t)1 << 20)
#define FRAMES_MAX 32                /* of a printed stack */
#define STEP_NS 50                   /* the virtual time from one scheduling point to the next */
#define STEPS_MAX 200000000          /* far more than a healthy run takes */
#define STALL_MAX (20 * MILLISECOND) /* for which a thread loses its processor to another program */
#define PRIORITY_MIN UINT32_MAX      /* of a random priority; demoted threads get lower ones */

/* AddressSanitizer must be told of each change of the stack. Without it, these are NULL. */
#define WEAK __attribute__((weak, visibility("default")))
WEAK void __sanitizer_start_switch_fiber(void **ret_fake_stack, const void *stack, size_t bytes);
WEAK void __sanitizer_finish_switch_fiber(void *fake_stack, const void **ret_stack,
                                          size_t *ret_bytes);
WEAK void __asan_unpoison_memory_region(const volatile void *memory, size_t bytes);
WEAK void __sanitizer_print_stack_trace(void);

struct sim_thread {
    struct machine *machine;
    const void *event; /* for which it waits, or NULL */
    uint64_t wakes_at; /* 0: it has been woken */
    uint64_t priority;
    uint64_t deadline;
    const char *activity; /* which must end by the deadline */
    unsigned number, processor;
    bool has_ended;
    char name[48];
    void *(*run)(void *context);
    void *context;
    void *stack;
    ucontext_t registers;
};

static struct sim_thread *threads[THREADS_MAX], *current;
static size_t thread_count;
static void *spare_stacks[THREADS_MAX];
static size_t spare_stack_count;
static struct sim_thread *stack_printer; /* the thread that is in scheduler_print_stacks */

static struct prng prng;
static uint64_t steps;
static uint64_t now_ns = 1000 * SECOND; /* not 0, which varve often takes for "never" */

static struct {
    bool by_priority;
    unsigned processors;
    uint64_t mean_switch_steps, mean_stall_steps;
    uint64_t next_switch_step, next_stall_step;
    uint64_t next_choice_at; /* when another thread becomes ready */
} policy;

/*
 * Random choices.
 */

uint64_t random_below(uint64_t limit)
{
    return prng_below(&prng, limit);
}

uint64_t random_between(uint64_t low, uint64_t high)
{
    return prng_between(&prng, low, high);
}

uint64_t random_magnitude(uint64_t low, uint64_t high)
{
    unsigned doublings = 0;
    while (low << (doublings + 1) < high)
        doublings++;
    const uint64_t least = low << random_between(0, doublings);
    return random_between(least, min_u64(2 * least, high));
}

bool one_in(uint64_t n)
{
    return n != 0 && random_below(n) == 0;
}

/*
 * Switching between threads.
 */

static void print_own_stack(void)
{
    fprintf(stderr, "\nThe stack of %s:\n", current->name);
    void *frames[FRAMES_MAX];
    if (__sanitizer_print_stack_trace != NULL) /* it knows the names of functions */
        __sanitizer_print_stack_trace();
    else
        backtrace_symbols_fd(frames, backtrace(frames, FRAMES_MAX), STDERR_FILENO);
}

/* Leaves this stack for that of `next`. `ret_fake_stack` is NULL if the caller never continues. */
static void jump_to(struct sim_thread *next, void **ret_fake_stack)
{
    current = next;
    if (__sanitizer_start_switch_fiber != NULL)
        __sanitizer_start_switch_fiber(ret_fake_stack, next->stack, STACK_BYTES);
    setcontext(&next->registers);
}

/* The first thing that a thread does after a jump to it. */
static void finish_jump(void *fake_stack)
{
    if (__sanitizer_finish_switch_fiber != NULL)
        __sanitizer_finish_switch_fiber(fake_stack, NULL, NULL);
    if (stack_printer != NULL && stack_printer != current) {
        print_own_stack();
        jump_to(stack_printer, NULL);
    }
}

/* Runs `next`, and returns when another thread switches back. This is not swapcontext, because
 * AddressSanitizer makes that clear its records of a whole stack each time. */
static void switch_to(struct sim_thread *next)
{
    if (next == current)
        return;

    const int own_errno = errno;
    void *fake_stack = NULL;
    volatile bool is_back = false;
    getcontext(&current->registers); /* returns a second time when this thread continues */
    if (!is_back) {
        is_back = true;
        /* A thread may notice a hang as it ends, and then comes back after each printed stack. */
        const bool comes_back = !current->has_ended || current == stack_printer;
        jump_to(next, comes_back ? &fake_stack : NULL);
    }
    finish_jump(fake_stack);
    errno = own_errno;
}

void scheduler_print_stacks(void)
{
    stack_printer = current;
    print_own_stack();
    for (size_t i = 0; i < thread_count; i++)
        switch_to(threads[i]);
}

/*
 * Choosing the next thread.
 */

/* Returns one of the threads that can run now, or NULL. Notes when the next of the others can. */
static struct sim_thread *choose_thread(void)
{
    const uint64_t now = sim_now();
    struct sim_thread *chosen = NULL;
    size_t ready_count = 0;

    policy.next_choice_at = NEVER;
    for (size_t i = 0; i < thread_count; i++) {
        struct sim_thread *thread = threads[i];
        if (now >= thread->deadline)
            scheduler_fail_hang("%s hangs in: %s", thread->name, thread->activity);
        policy.next_choice_at = min_u64(policy.next_choice_at, thread->deadline);

        uint64_t ready_at = thread->wakes_at;
        if (thread->machine != NULL)
            ready_at = max_u64(ready_at, thread->machine->paused_until);
        if (ready_at > now) {
            policy.next_choice_at = min_u64(policy.next_choice_at, ready_at);
            continue;
        }

        ready_count++;
        if (chosen == NULL ||
            (policy.by_priority ? thread->priority > chosen->priority : one_in(ready_count)))
            chosen = thread;
    }
    return chosen;
}

/* Runs the next thread, which may be this one. While none can run, the time jumps ahead. */
static void reschedule(void)
{
    if (steps >= STEPS_MAX)
        scheduler_fail_hang("livelock: the threads have taken %d steps", STEPS_MAX);
    struct sim_thread *next = choose_thread();
    while (next == NULL) {
        if (policy.next_choice_at == NEVER)
            scheduler_fail_hang("deadlock: all threads wait without a timeout");
        now_ns = policy.next_choice_at * 1000;
        next = choose_thread();
    }
    switch_to(next);
}

static void count_step(void)
{
    steps++;
    now_ns += STEP_NS;
}

uint64_t scheduler_steps(void)
{
    return steps;
}

void scheduler_stall(void)
{
    sim_sleep(random_magnitude(1, STALL_MAX));
}

void scheduler_preempt(void)
{
    if (current == NULL) /* a destructor in the process that only starts the runs */
        return;

    count_step();
    if (steps >= policy.next_stall_step) {
        policy.next_stall_step = steps + random_below(2 * policy.mean_stall_steps);
        scheduler_stall();
    } else if (steps >= policy.next_switch_step) {
        const uint64_t below_all_others = PRIORITY_MIN - steps;
        policy.next_switch_step = steps + random_below(2 * policy.mean_switch_steps);
        current->priority = one_in(2) ? below_all_others : random_between(PRIORITY_MIN, INT64_MAX);
        current->processor = (unsigned)random_below(policy.processors);
        reschedule();
    } else if (sim_now() >= policy.next_choice_at) {
        reschedule();
    }
}

/*
 * Waiting.
 */

uint64_t sim_now(void)
{
    return now_ns / 1000;
}

bool sim_wait(const void *event, uint64_t until)
{
    count_step();
    current->event = event;
    current->wakes_at = max_u64(until, sim_now());
    reschedule();
    current->event = NULL;
    return current->wakes_at == 0;
}

void sim_sleep(uint64_t duration)
{
    (void)sim_wait(NULL, sim_now() + duration);
}

/* A thread whose time is up no longer waits, even if it has not run since. */
static bool waits_for(const struct sim_thread *thread, const void *event)
{
    return thread->event == event && thread->wakes_at > sim_now();
}

static void make_ready(struct sim_thread *thread)
{
    thread->wakes_at = 0;
    if (policy.by_priority) /* it may outrank the running thread */
        policy.next_choice_at = 0;
}

void sim_wake(const void *event)
{
    for (size_t i = 0; i < thread_count; i++)
        if (waits_for(threads[i], event))
            make_ready(threads[i]);
}

bool scheduler_wake_one(const void *event)
{
    struct sim_thread *chosen = NULL;
    for (size_t i = 0, waiting_count = 0; i < thread_count; i++)
        if (waits_for(threads[i], event) && one_in(++waiting_count))
            chosen = threads[i];
    if (chosen != NULL)
        make_ready(chosen);
    return chosen != NULL;
}

void sim_set_deadline(uint64_t duration, const char *activity)
{
    current->deadline = duration == NEVER ? NEVER : sim_now() + duration;
    current->activity = activity;
}

/*
 * The life of a thread.
 */

static void end_thread(struct sim_thread *thread)
{
    size_t index = 0;
    while (threads[index] != thread)
        index++;
    threads[index] = threads[--thread_count];
    spare_stacks[spare_stack_count++] = thread->stack;
    thread->has_ended = true;
    sim_wake(thread);
}

static void thread_main(void)
{
    finish_jump(NULL);
    current->run(current->context);
    end_thread(current);
    reschedule();
}

static void *take_stack(void)
{
    if (spare_stack_count > 0) {
        /* Its last thread has never returned from some functions, whose red zones are left. */
        void *stack = spare_stacks[--spare_stack_count];
        if (__asan_unpoison_memory_region != NULL)
            __asan_unpoison_memory_region(stack, STACK_BYTES);
        return stack;
    }
    void *stack =
        mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    must(stack != MAP_FAILED);

    /* A guard page turns an overflow into a crash. */
    must(mprotect(stack, (size_t)getpagesize(), PROT_NONE) == 0);
    return stack;
}

static void set_name(struct sim_thread *thread, const char *name)
{
    snprintf(thread->name, sizeof thread->name, "%s%s%s#%u",
             thread->machine != NULL ? thread->machine->name : "",
             thread->machine != NULL ? "/" : "", name, thread->number);
}

void *__real_calloc(size_t count, size_t size); /* without the failures that machine.c injects */

struct sim_thread *sim_spawn(struct machine *machine, const char *name, void *(*run)(void *context),
                             void *context)
{
    static unsigned started_count;
    struct sim_thread *thread = __real_calloc(1, sizeof *thread);
    must(thread != NULL && thread_count < THREADS_MAX);
    *thread = (struct sim_thread){.machine = machine,
                                  .priority = random_between(PRIORITY_MIN, INT64_MAX),
                                  .deadline = NEVER,
                                  .number = started_count++,
                                  .run = run,
                                  .context = context,
                                  .stack = take_stack()};
    set_name(thread, name);

    must(getcontext(&thread->registers) == 0);
    thread->registers.uc_stack = (stack_t){.ss_sp = thread->stack, .ss_size = STACK_BYTES};
    makecontext(&thread->registers, thread_main, 0);

    threads[thread_count++] = thread;
    make_ready(thread);
    return thread;
}

void sim_join(struct sim_thread *thread)
{
    while (!thread->has_ended)
        (void)sim_wait(thread, NEVER);
}

void scheduler_kill(const struct machine *machine)
{
    must(current->machine != machine);
    for (size_t i = thread_count; i-- > 0;)
        if (threads[i]->machine == machine)
            end_thread(threads[i]);
}

void scheduler_run(uint64_t seed, void *(*first_thread)(void *context), void *context)
{
    prng = prng_make(seed);
    policy.by_priority = one_in(2);
    policy.processors = (unsigned)random_magnitude(1, PROCESSOR_STRIPES);
    policy.mean_switch_steps =
        policy.by_priority ? random_magnitude(16, 8192) : random_magnitude(2, 512);
    policy.mean_stall_steps = random_magnitude(100, 20000);
    policy.next_stall_step = one_in(3) ? NEVER : 0;

    void *fake_stack = NULL; /* is kept, because `context` may lie in it */
    jump_to(sim_spawn(NULL, "scenario", first_thread, context), &fake_stack);
    abort();
}

struct sim_thread *scheduler_current(void)
{
    return current;
}

const char *scheduler_current_name(void)
{
    return current->name;
}

struct machine *machine_current(void)
{
    return current != NULL ? current->machine : NULL;
}

/*
 * os/thread.h and os/clock.h, and what varve calls of the C library directly.
 */

enum varve_status thread_start(pthread_t *ret_thread, void *(*run)(void *context), void *context)
{
    if (one_in(current->machine->faults.allocation_fails_one_in))
        return status_raise(VARVE_NO_THREADS);
    *ret_thread = (pthread_t)sim_spawn(current->machine, "thread", run, context);
    scheduler_preempt();
    return VARVE_OK;
}

unsigned processor_stripe(void)
{
    return current->processor;
}

int __wrap_pthread_join(pthread_t thread, void **ret_result)
{
    sim_join((struct sim_thread *)thread);
    return 0;
}

pthread_t __wrap_pthread_self(void)
{
    return (pthread_t)current;
}

int __wrap_pthread_setname_np(pthread_t thread, const char *name)
{
    set_name((struct sim_thread *)thread, name);
    return 0;
}

int __wrap_nice(int increment)
{
    return 0; /* it would slow down the whole simulation */
}

uint64_t monotonic_us(void)
{
    now_ns += STEP_NS; /* so that a loop ends which only watches the clock */
    return sim_now();
}

uint64_t monotonic_ms(void)
{
    return monotonic_us() / MILLISECOND;
}

uint64_t boottime_ms(void)
{
    return monotonic_ms();
}

void sleep_us(uint64_t us)
{
    sim_sleep(us);
}

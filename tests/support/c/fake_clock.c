/*
 * The environment gets a copy of its function table in which mono_us is replaced.
 */
#include "fake_clock.h"

uint64_t clock_us;
static uint64_t clock_step_us;

static uint64_t clock_read(struct env *env)
{
    (void)env;
    return clock_us += clock_step_us;
}

struct env_ops *fake_clock_install(struct env *env, uint64_t step_us)
{
    static struct env_ops ops;
    ops = *env->ops;
    ops.mono_us = clock_read;
    env->ops = &ops;
    clock_step_us = step_us;
    return &ops;
}

/* The fault layer wraps the disk, so it sees a clock that is added before or after it. */
#include "fixture.h"

#include <check.h>

void fixture_prepare(struct fixture *f, uint64_t seed)
{
    *f = (struct fixture){.crash = crash_env_new(seed), .prng = prng_make(seed)};
    f->env = crash_env_env(f->crash);
    rig_options(&f->options);
}

void fixture_add_faults(struct fixture *f)
{
    f->fault = fault_env_new(crash_env_env(f->crash));
    f->env = fault_env_env(f->fault);
}

void fixture_add_clock(struct fixture *f)
{
    f->ops = fake_clock_install(crash_env_env(f->crash), 0);
    clock_us = 1000000;
}

void fixture_init(struct fixture *f)
{
    fixture_prepare(f, 1);
    f->options.wal_segments_spare = 0;
    reopen(f);
}

void fixture_deinit(struct fixture *f)
{
    if (f->db != NULL)
        die(f);
    if (f->fault != NULL) {
        ck_assert_uint_eq(fault_env_handles(f->fault), 0);
        fault_env_free(f->fault);
    }
    ck_assert_uint_eq(crash_env_handles(f->crash), 0);
    crash_env_free(f->crash);
    model_deinit(&f->model);
}

void fixture_finish(struct fixture *f)
{
    shut(f);
    fixture_deinit(f);
}

void seconds_pass(struct fixture *f, unsigned seconds)
{
    for (; seconds > 0; seconds--) {
        clock_us += 1000000;
        crash_env_pass_ms(f->crash, 1000);
        db_idle(f->db);
        rig_run_jobs(f->db);
    }
}

void reopen(struct fixture *f)
{
    f->db = rig_open(f->env, &f->options);
}

void shut(struct fixture *f)
{
    ck_assert_int_eq(varve_close(f->db), VARVE_OK);
    f->db = NULL;
}

void die(struct fixture *f)
{
    db_abandon(f->db);
    f->db = NULL;
}

struct fixture fixture_image(const struct fixture *f, enum crash_cut cut)
{
    struct crash_env *image = crash_env_cut(f->crash, 1, cut);
    return (struct fixture){.crash = image, .env = crash_env_env(image), .options = f->options};
}

void power_cut(struct fixture *f, enum crash_cut cut)
{
    struct fixture image = fixture_image(f, cut);
    fixture_deinit(f);
    *f = image;
}

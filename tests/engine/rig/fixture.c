/* The fault layer wraps the disk, so it sees a clock that is added before or after it. */
#include "fixture.h"

#include <check.h>

void fixture_prepare(struct fixture *f)
{
    fixture_prepare_with_seed(f, /* seed */ 1);
}

void fixture_prepare_with_seed(struct fixture *f, uint64_t seed)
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
    f->ops = fake_clock_install(crash_env_env(f->crash), /* step_us */ 0);
    clock_us = SECOND_US;
}

void fixture_open_new_store(struct fixture *f)
{
    fixture_prepare(f);
    f->options.wal_segments_spare = 0;
    fixture_open(f);
}

void fixture_deinit(struct fixture *f)
{
    if (f->db != NULL)
        fixture_kill(f);
    if (f->fault != NULL) {
        ck_assert_uint_eq(fault_env_open_handles(f->fault), 0);
        fault_env_free(f->fault);
    }
    ck_assert_uint_eq(crash_env_open_handles(f->crash), 0);
    crash_env_free(f->crash);
    model_deinit(&f->model);
}

void fixture_close_and_deinit(struct fixture *f)
{
    fixture_close(f);
    fixture_deinit(f);
}

void fixture_pass_seconds(struct fixture *f, unsigned seconds)
{
    for (; seconds > 0; seconds--) {
        clock_us += SECOND_US;
        crash_env_pass_ms(f->crash, 1000);
        rig_run_idle_work(f->db);
    }
}

void fixture_open(struct fixture *f)
{
    f->db = rig_open(f->env, &f->options);
}

void fixture_close(struct fixture *f)
{
    ck_assert_int_eq(varve_close(f->db), VARVE_OK);
    f->db = NULL;
}

void fixture_kill(struct fixture *f)
{
    db_abandon(f->db);
    f->db = NULL;
}

struct fixture fixture_copy_after_power_cut(const struct fixture *f, enum crash_loss loss)
{
    struct crash_env *image = crash_env_copy_after_power_cut(f->crash, /* seed */ 1, loss);
    return (struct fixture){.crash = image, .env = crash_env_env(image), .options = f->options};
}

void fixture_cut_power(struct fixture *f, enum crash_loss loss)
{
    struct fixture image = fixture_copy_after_power_cut(f, loss);
    fixture_deinit(f);
    *f = image;
}

/* All stores of a test program share one clock, because only one store is open at a time. */
#include "full_disk_rig.h"

#include <check.h>
#include <stdio.h>

#include "engine/core/background_scheduler.h"
#include "prng.h"

void numbered_key_make(char key[32], unsigned number)
{
    snprintf(key, 32, "key-%06u", number);
}

void numbered_value_make(char value[VALUE_BYTES + 1], unsigned number)
{
    struct prng prng = prng_make(number);
    prng_bytes(&prng, value, VALUE_BYTES);
    for (size_t i = 0; i < VALUE_BYTES; i++)
        value[i] = (char)('a' + (unsigned char)value[i] % 26);
    value[VALUE_BYTES] = '\0';
}

enum varve_status put_numbered_key(struct fixture *f, unsigned number, enum varve_sync sync,
                                   struct model *model)
{
    char key[32], value[VALUE_BYTES + 1];
    uint64_t revision = 0;
    numbered_key_make(key, number);
    numbered_value_make(value, number);
    enum varve_status status =
        varve_put(f->db, varve_slice_str(key), varve_slice_str(value), sync, &revision);
    if (status == VARVE_OK)
        model_put(model, varve_slice_str(key), varve_slice_str(value), revision);
    return status;
}

unsigned put_until_disk_is_full(struct fixture *f, unsigned number, enum varve_sync sync,
                                struct model *model)
{
    enum varve_status status = VARVE_OK;
    for (; status == VARVE_OK; number++) {
        status = put_numbered_key(f, number, sync, model);
        ck_assert_msg(status == VARVE_OK || status == VARVE_NO_SPACE, "a put returns %s",
                      varve_status_name(status));
        ck_assert_uint_lt(number, 100000); /* far more values than any disk here can take */
    }
    return number;
}

void install_ticking_clock(struct env *env)
{
    fake_clock_install(env, /* step_us */ 10);
}

void fixture_open_on_small_disk(struct fixture *f, enum varve_compaction policy)
{
    fixture_open_new_store(f);
    f->options.compaction = policy;
    f->options.wal_segments_spare = 2;
    fixture_kill(f);
    install_ticking_clock(f->env);
    crash_env_set_capacity(f->crash, DISK_BYTES);
    fixture_open(f);
}

void retry_jobs_for_four_seconds(struct fixture *f)
{
    for (int second = 0; second < 4; second++) {
        clock_us += SECOND_US;
        (void)background_retry_due(&f->db->background);
        rig_run_jobs(f->db);
    }
}

void idle_for_four_seconds(struct fixture *f)
{
    for (int second = 0; second < 4; second++) {
        clock_us += SECOND_US;
        rig_run_idle_work(f->db);
    }
}

/* All stores of a test program share one clock, because only one store is open at a time. */
#include "full_disk_rig.h"

#include <check.h>
#include <stdio.h>

#include "engine/core/background.h"
#include "prng.h"

void key_make(char key[32], unsigned number)
{
    snprintf(key, 32, "key-%06u", number);
}

void value_make(char value[VALUE_BYTES + 1], unsigned number)
{
    struct prng prng = prng_make(number);
    prng_bytes(&prng, value, VALUE_BYTES);
    for (size_t i = 0; i < VALUE_BYTES; i++)
        value[i] = (char)('a' + (unsigned char)value[i] % 26);
    value[VALUE_BYTES] = '\0';
}

enum varve_status number_put(struct fixture *f, unsigned number, enum varve_sync sync,
                             struct model *model)
{
    char key[32], value[VALUE_BYTES + 1];
    uint64_t revision = 0;
    key_make(key, number);
    value_make(value, number);
    enum varve_status status =
        varve_put(f->db, varve_slice_str(key), varve_slice_str(value), sync, &revision);
    if (status == VARVE_OK)
        model_put(model, varve_slice_str(key), varve_slice_str(value), revision);
    return status;
}

unsigned fill(struct fixture *f, unsigned number, enum varve_sync sync, struct model *model)
{
    enum varve_status status = VARVE_OK;
    for (; status == VARVE_OK; number++) {
        status = number_put(f, number, sync, model);
        ck_assert_msg(status == VARVE_OK || status == VARVE_NO_SPACE, "a put returns %s",
                      varve_status_name(status));
        ck_assert_uint_lt(number, 100000);
    }
    return number;
}

void clock_take(struct env *env)
{
    fake_clock_install(env, 10);
}

void disk_init(struct fixture *f, enum varve_compaction policy)
{
    fixture_init(f);
    f->options.compaction = policy;
    f->options.wal_segments_spare = 2;
    die(f);
    clock_take(f->env);
    crash_env_set_capacity(f->crash, DISK_BYTES);
    reopen(f);
}

void work(struct fixture *f, bool is_idle)
{
    for (int i = 0; i < 4; i++) {
        clock_us += 1000000;
        if (is_idle)
            db_idle(f->db);
        else
            (void)background_retry_due(&f->db->background);
        rig_run_jobs(f->db);
    }
}

void settle(struct fixture *f)
{
    work(f, true);
}

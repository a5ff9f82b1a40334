/*
 * A step adds or removes a table. The steps are sorted by table and then by edit. For each table,
 * additions and removals must alternate, beginning with an addition. The table exists at the end if
 * its last step is an addition.
 */
#include "engine/manifest/replay.h"

#include <stdlib.h>

#define STEPS_MIN 64u

struct replay_step {
    uint64_t file_id;
    size_t number; /* position in replay order; an edit's removals precede its additions */
    uint32_t level;
    bool adds;
    size_t table; /* for an addition: the index in replay->tables */
};

void manifest_replay_deinit(struct manifest_replay *replay)
{
    manifest_edit_deinit(&replay->tables);
    free(replay->steps);
    *replay = (struct manifest_replay){0};
}

static enum varve_status step_add(struct manifest_replay *replay, struct replay_step step)
{
    if (replay->step_count == replay->step_capacity) {
        size_t capacity = replay->step_capacity == 0 ? STEPS_MIN : 2 * replay->step_capacity;
        struct replay_step *steps = realloc(replay->steps, capacity * sizeof *steps);
        if (steps == NULL)
            return status_raise(VARVE_NO_MEMORY);
        replay->steps = steps;
        replay->step_capacity = capacity;
    }
    step.number = replay->step_count;
    replay->steps[replay->step_count++] = step;
    return VARVE_OK;
}

enum varve_status manifest_replay_edit(void *context, const struct manifest_edit *edit)
{
    struct manifest_replay *replay = context;
    replay->state->format = edit->format;
    if (edit->has_next_file_id)
        replay->next_file_id = edit->next_file_id;
    if (edit->has_born)
        replay->born_ns = edit->born_ns;

    /* Save each removal and addition of a table as a step. */
    for (size_t i = 0; i < edit->removed_count; i++)
        RETURN_UNLESS_OK(step_add(replay, (struct replay_step){.file_id = edit->removed[i].file_id,
                                                               .level = edit->removed[i].level}));
    for (size_t i = 0; i < edit->added_count; i++) {
        const struct replay_step step = {.file_id = edit->added[i].file_id,
                                         .level = edit->added[i].level,
                                         .adds = true,
                                         .table = replay->tables.added_count};
        RETURN_UNLESS_OK(step_add(replay, step));
        RETURN_UNLESS_OK(manifest_edit_add_table(&replay->tables, &edit->added[i]));
    }

    /* Apply the rest of the edit now. */
    struct manifest_edit rest = *edit;
    struct version *version = NULL;
    rest.removed_count = rest.added_count = 0;
    RETURN_UNLESS_OK(manifest_state_prepare(replay->state, &rest, replay->owner, &version, NULL));
    manifest_state_apply(replay->state, &rest, version);
    return VARVE_OK;
}

static int step_compare(const void *a, const void *b)
{
    const struct replay_step *x = a, *y = b;
    if (x->file_id != y->file_id)
        return x->file_id < y->file_id ? -1 : 1;
    return (x->number > y->number) - (x->number < y->number);
}

/* Goes through all additions and removals of tables (steps), and collects the tables that exist at
 * the end in `left->added`, which must have room for them. VARVE_CORRUPT unless the steps of each
 * table alternate between adding and removing it. */
static enum varve_status steps_apply(const struct manifest_replay *replay,
                                     struct manifest_edit *left, struct varve_error *ret_error)
{
    const struct replay_step *before = NULL; /* the step that added the table, if it exists now */
    for (size_t i = 0; i < replay->step_count; i++) {
        const struct replay_step *step = &replay->steps[i];

        /* The steps are sorted by file id. A table survives if its last step adds it. */
        if (before != NULL && before->file_id != step->file_id) {
            left->added[left->added_count++] = replay->tables.added[before->table];
            before = NULL;
        }

        if (step->adds && before != NULL)
            return error_set(ret_error, VARVE_CORRUPT,
                             "a manifest edit adds table %" PRIu64 ", which already exists",
                             step->file_id);
        if (!step->adds && (before == NULL || before->level != step->level))
            return error_set(ret_error, VARVE_CORRUPT,
                             "a manifest edit removes table %" PRIu64 ", which is not in level %u",
                             step->file_id, step->level);
        before = step->adds ? step : NULL;
    }

    if (before != NULL)
        left->added[left->added_count++] = replay->tables.added[before->table];
    return VARVE_OK;
}

enum varve_status manifest_replay_end(struct manifest_replay *replay, struct varve_error *ret_error)
{
    struct manifest_edit left = {0}; /* its tables are borrowed from replay->tables */
    struct version *version = NULL;

    if (replay->step_count == 0)
        return VARVE_OK;
    left.added = calloc(replay->step_count, sizeof *left.added);
    if (left.added == NULL)
        return status_raise(VARVE_NO_MEMORY);
    qsort(replay->steps, replay->step_count, sizeof *replay->steps, step_compare);
    enum varve_status status = steps_apply(replay, &left, ret_error);
    if (status == VARVE_OK)
        status = version_apply(replay->state->version, &left, replay->owner, &version, ret_error);
    if (status == VARVE_OK) {
        version_unref(replay->state->version);
        replay->state->version = version;
    }
    free(left.added);
    return status;
}

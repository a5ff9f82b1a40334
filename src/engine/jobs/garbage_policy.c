/*
 * A rewrite of a table of which the fraction s is garbage writes (1 - s) / s bytes for each that it
 * frees. So the whole policy is the least fraction at which tables are rewritten. README.md derives
 * the bounds on space and on writes from the fractions below.
 */
#include "engine/jobs/garbage_policy.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/core.h"
#include "engine/jobs/garbage_sample.h"
#include "engine/wal/wal.h"

/* The fraction of the tables that may be garbage in a store under load, and in one at rest. */
#define LIMIT_UNDER_LOAD 0.4
#define LIMIT_AT_REST (1.0 / 7)
/* A table with this fraction of garbage is so cheap to rewrite that no limit has to be reached. */
#define FRACTION_CHEAP 0.8
/* A tombstone may have to spell out a key whose entry shares most of it with 15 neighbors. If even
 * less of the garbage is droppable, something else keeps the tombstones, such as damage. */
#define DROPPABLE_PART_MIN (1.0 / 16)
/* The memtables are flushed for what they have deleted if that is this fraction of the tables. */
#define FRACTION_UNFLUSHED (1.0 / 32)
/* During a trickle it must also be this much, or a tiny store would flush for every few deletes. */
#define TRICKLE_UNFLUSHED_BYTES_MIN 65536.0

/* A sample gets one more point for this many tables. A large store takes many samples while it is
 * cleaned, and one that errs low would end the work, so each must be more exact. */
#define TABLES_PER_POINT 16u
/* A table is marked on the evidence of at least this many points. */
#define TABLE_POINTS 64u
/* The job ends after this many marks, to leave the worker to compactions. The next sample follows
 * when these tables have been rewritten. */
#define MARKS_MAX 16u

/* A sample is due at once when clients have written this fraction of the tables' size. */
#define CHANGE_FRACTION 8u
/* Smaller changes wait for a pause: this time, plus a multiple of the last sample's duration. */
#define PAUSE_US THRESHOLD((uint64_t)10000000, 100000)
#define PAUSE_FACTOR 50u
/* While less than a quarter of the usable space is free, somebody is probably waiting for the space
 * of deleted data, so the fixed part of the pause is a tenth as long. */
#define SHORT_OF_SPACE_FRACTION 4u
#define SHORT_OF_SPACE_PAUSE_US (PAUSE_US / 10)
/* The pause doubles, at most this often, while the work that samples ask for fails. */
#define PAUSE_DOUBLINGS_MAX 8u

void garbage_init(struct garbage *garbage, struct running_compactions *compactions,
                  struct wal_set *wal, struct background *background)
{
    *garbage = (struct garbage){.core = compactions->core,
                                .compactions = compactions,
                                .wal = wal,
                                .background = background,
                                .mu.last.live_bytes = UINT64_MAX / 2}; /* all, until it is known */
    mutex_init(&garbage->mu.lock);
}

void garbage_deinit(struct garbage *garbage)
{
    mutex_deinit(&garbage->mu.lock);
}

static struct garbage_survey last_survey(struct garbage *garbage)
{
    mutex_lock(&garbage->mu.lock);
    const struct garbage_survey last = garbage->mu.last;
    mutex_unlock(&garbage->mu.lock);
    return last;
}

bool garbage_is_within_limit(struct garbage *garbage)
{
    const struct garbage_survey last = last_survey(garbage);
    return last.pause_until_us != 0 && !last.must_repeat; /* each sample sets a pause */
}

uint64_t garbage_live_bytes(struct garbage *garbage, uint64_t tables_bytes)
{
    /* Since the sample, compactions have removed only garbage, and flushes count as live. The first
     * `replaced_bytes` of these were counted in advance. */
    const struct garbage_survey last = last_survey(garbage);
    const uint64_t flushed = atomic_load(&garbage->core->counters.flush_bytes) - last.flush_bytes;
    return min_u64(last.live_bytes + max_u64(flushed, last.replaced_bytes), tables_bytes);
}

/*
 * When to sample.
 */

static enum garbage_activity activity_now(const struct core *core)
{
    if (!core_is_at_rest(core))
        return GARBAGE_UNDER_LOAD;
    return core_is_idle(core) ? GARBAGE_NO_WRITES : GARBAGE_TRICKLE;
}

/* True if a flush has happened since the sample, or the tables have shrunk. */
static bool has_progressed(const struct core *core, const struct garbage_survey *last)
{
    return atomic_load(&core->counters.flushes) != last->flushes ||
           atomic_load(&core->gauges.tables_bytes) < last->tables_bytes;
}

void garbage_schedule_sample(struct garbage *garbage)
{
    if (!atomic_load(&garbage->is_off))
        background_schedule_sample(garbage->background);
}

void garbage_check_after_job(struct garbage *garbage)
{
    const struct core *core = garbage->core;
    const struct garbage_survey last = last_survey(garbage);
    const uint64_t written = atomic_load(&core->counters.user_write_bytes) - last.client_bytes;
    const bool has_changed_much =
        written >= atomic_load(&core->gauges.tables_bytes) / CHANGE_FRACTION;
    if (has_progressed(core, &last) && (last.must_repeat || has_changed_much))
        garbage_schedule_sample(garbage);
}

bool garbage_check_after_pause(struct garbage *garbage)
{
    const struct core *core = garbage->core;
    const struct garbage_survey last = last_survey(garbage);

    /* The same tables give the same sample points, so without one of these events the result would
     * be the same too. The GC horizon (keep.sequence) moves with each write, and when the oldest
     * snapshot is released. */
    const struct snapshots_keep keep = version_set_keep(garbage->compactions->versions);
    const bool may_act = core_state(core) != VARVE_STATE_NO_SPACE;
    const bool may_differ = (last.must_repeat && may_act) || keep.sequence != last.horizon ||
                            keep.time_ms >= last.next_expiry_ms ||
                            atomic_load(&core->gauges.tables_bytes) != last.tables_bytes ||
                            activity_now(core) != last.activity;
    if (!may_differ)
        return false;

    /* The next call may otherwise be ten seconds away, which is too late for a short pause. */
    if (env_mono_us(core->env) < last.pause_until_us)
        return last.is_short_of_space && last.futile_count == 0;
    garbage_schedule_sample(garbage);
    return false;
}

/*
 * What to do with a sample.
 */

/* A sample of all tables. */
struct store_sample {
    struct garbage_sampler sampler;
    struct garbage_points points;
    struct garbage_sample *tables; /* in the order of version->by_id */
    double bytes[FATE_COUNT];      /* how the size of all tables divides */
};

/* Estimates how many bytes of all tables are live, and how many are each kind of garbage (enum
 * entry_fate), in sample->bytes. For that it examines a few hundred sample points, which are byte
 * offsets in the files. The caller frees sample->tables. */
static enum varve_status store_sample_take(const struct core *core, struct store_sample *sample)
{
    const struct version *version = sample->sampler.read_state->version;
    const uint64_t tables_bytes = version_bytes(version);
    sample->tables = calloc(version->by_id.count + 1, sizeof *sample->tables); /* never 0 bytes */
    if (sample->tables == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* The points move whenever the tables change. If they stayed, rewrites would clean exactly the
     * places that samples examine, and all other garbage would never be seen. They move at no other
     * time, so that neither a repetition nor a restart finds new work by chance. */
    const uint64_t count = GARBAGE_STORE_POINTS + version->by_id.count / TABLES_PER_POINT;
    sample->points.step_bytes = 1 + tables_bytes / count;
    for (size_t t = 0; t < version->by_id.count; t++)
        sample->points.seed =
            hash_mix(sample->points.seed + version->by_id.tables[t]->meta.file_id);

    unsigned points = 0;
    uint64_t start = 0; /* of the next table, if all are laid end to end */
    for (size_t t = 0; t < version->by_id.count; t++) {
        struct table *table = version->by_id.tables[t];
        if (core_is_closing(core))
            return VARVE_CANCELLED;
        RETURN_UNLESS_OK(garbage_sample_table(&sample->sampler, table, start, sample->points,
                                              &sample->tables[t]));
        start += table->meta.file_bytes;
        points += sample->tables[t].points;
        for (size_t fate = 0; fate < FATE_COUNT; fate++)
            sample->bytes[fate] += sample->tables[t].fates[fate];
    }

    /* Scale the counts of points up to bytes. */
    for (size_t fate = 0; points > 0 && fate < FATE_COUNT; fate++)
        sample->bytes[fate] *= (double)tables_bytes / points;
    return VARVE_OK;
}

/* Records in `survey` what a full compaction would leave of the tables. */
static void live_bytes_record(const struct store_sample *sample, struct garbage_survey *survey)
{
    const struct read_state *read_state = sample->sampler.read_state;
    size_t memtable_bytes = memtable_used_bytes(read_state->active);
    for (size_t i = 0; i < read_state->waiting_count; i++)
        memtable_bytes += memtable_used_bytes(read_state->waiting[i]);

    /* Memtables that delete old keys often add as many new ones, as in a queue. Count these
     * additions in advance, so that the estimate does not fall and rise with each flush. */
    survey->live_bytes = (uint64_t)(sample->bytes[FATE_LIVE] + 0.5);
    survey->replaced_bytes = min_u64((uint64_t)sample->bytes[FATE_UNFLUSHED], memtable_bytes);
}

/* Marks for a rewrite each table in which at least `fraction_min` of the sampled bytes is
 * garbage that a rewrite would drop. Marks at most MARKS_MAX tables. Sets `*found_any` if it marks
 * one. */
static enum varve_status tables_mark(const struct core *core, struct store_sample *sample,
                                     double fraction_min, bool *found_any)
{
    unsigned marks = 0;
    const struct table_list *all = &sample->sampler.read_state->version->by_id;
    for (size_t t = 0; t < all->count && marks < MARKS_MAX && !core_is_closing(core); t++) {
        struct table *table = all->tables[t];
        struct garbage_sample *found = &sample->tables[t];
        if (found->points == 0 || found->fates[FATE_DROPPABLE] < fraction_min * found->points)
            continue;

        /* In a large store, few of the sample points fall into any one table, which is too little
         * evidence. So sample this table again, more densely. */
        const struct garbage_points dense = {
            .step_bytes = 1 + table->meta.file_bytes / TABLE_POINTS, .seed = sample->points.seed};
        if (found->points < TABLE_POINTS)
            RETURN_UNLESS_OK(
                garbage_sample_table(&sample->sampler, table, /* start */ 0, dense, found));
        const double fraction = min_double(1, found->fates[FATE_DROPPABLE] / found->points);
        if (fraction >= fraction_min) {
            /* This is the mark; the picker of compactions looks for it. */
            atomic_store(&table->garbage_bytes,
                         (uint64_t)(fraction * (double)table->meta.file_bytes));
            *found_any = true;
            marks++;
        }
    }
    return VARVE_OK;
}

/* The size of a memtable, which is smaller on a small disk. */
static double memtable_bytes_of(const struct core *core, const struct core_space *space)
{
    return (double)min_u64(core->options.memtable_bytes, space->max_table_bytes);
}

/* True if the memtables have deleted enough from the tables to be flushed before they are full. */
static bool flush_pays(const struct core *core, const struct core_space *space,
                       const struct store_sample *sample, const struct garbage_survey *survey)
{
    /* The more is being written, the more has to be gained, because an early flush makes a small
     * table. */
    double bytes_min = FRACTION_UNFLUSHED * (double)survey->tables_bytes;
    if (survey->activity == GARBAGE_UNDER_LOAD)
        bytes_min = max_double(bytes_min, memtable_bytes_of(core, space));
    else if (survey->activity == GARBAGE_TRICKLE)
        bytes_min = max_double(bytes_min, TRICKLE_UNFLUSHED_BYTES_MIN);
    return sample->bytes[FATE_UNFLUSHED] >= bytes_min;
}

/* Returns the fraction of a table that must be droppable garbage for the table to be rewritten now.
 * While the whole store's garbage is within its limit, that is FRACTION_CHEAP: only tables that are
 * nearly all garbage qualify. Beyond the limit, it is the fraction that the limit allows the store,
 * which at least one table must then reach. */
static double rewrite_threshold(const struct core *core, const struct core_space *space,
                                const struct store_sample *sample,
                                const struct garbage_survey *survey)
{
    const double *bytes = sample->bytes, total = (double)survey->tables_bytes;

    /* Under load, ordinary compactions drop most garbage at no extra cost, so more of it may wait
     * for them. But it may not exceed half of the free space. */
    double limit = LIMIT_AT_REST * total;
    if (survey->activity == GARBAGE_UNDER_LOAD)
        limit =
            max_double(limit, min_double(LIMIT_UNDER_LOAD * total + memtable_bytes_of(core, space),
                                         (double)space->free_bytes / 2));
    if (total - bytes[FATE_LIVE] < limit)
        return FRACTION_CHEAP;

    /* The store is over its limit. But its garbage includes tombstones that still hide older
     * entries (FATE_HIDING), which a rewrite cannot drop yet. So scale the threshold down to the
     * droppable part of the garbage, or else no table might reach it. */
    double droppable_part = 1;
    if (bytes[FATE_HIDING] > 0)
        droppable_part = bytes[FATE_DROPPABLE] / (bytes[FATE_DROPPABLE] + bytes[FATE_HIDING]);
    return min_double(FRACTION_CHEAP,
                      limit / total * max_double(droppable_part, DROPPABLE_PART_MIN));
}

/* Acts on an estimate of the store's garbage: flushes the memtable early if it has deleted much,
 * and otherwise marks the tables that are worth a rewrite. If it does either, sets
 * survey->must_repeat, so that another sample is taken after that work. */
static enum varve_status store_sample_act(struct garbage *garbage, struct store_sample *sample,
                                          struct garbage_survey *survey)
{
    const struct core *core = garbage->core;
    const struct core_space space = core_space(core);

    /* The flush goes first, so that no table is rewritten twice. Another sample follows it. */
    if (flush_pays(core, &space, sample, survey)) {
        const struct memtable *active = sample->sampler.read_state->active;
        if (memtable_entry_count(active) > 0)
            wal_flush_early(garbage->wal, memtable_segment_id(active));
        survey->must_repeat = true;
        return VARVE_OK;
    }

    return tables_mark(core, sample, rewrite_threshold(core, &space, sample, survey),
                       &survey->must_repeat);
}

void garbage_sample_and_act(struct garbage *garbage)
{
    struct core *core = garbage->core;
    struct version_set *versions = garbage->compactions->versions;
    const struct garbage_survey last = last_survey(garbage);
    const uint64_t began_us = env_mono_us(core->env);
    struct garbage_survey survey = {
        .flushes = atomic_load(&core->counters.flushes),
        .flush_bytes = atomic_load(&core->counters.flush_bytes),
        .client_bytes = atomic_load(&core->counters.user_write_bytes),
        .activity = activity_now(core),
    };

    /* `survey` records the store's state at this sample, and `last` that at the previous one. If
     * the flush or the rewrites that the previous one requested have not happened, double the pause
     * before the next. A full disk is no reason for that, because it may have space again at any
     * time. */
    if (last.must_repeat && !has_progressed(core, &last) &&
        core_state(core) != VARVE_STATE_NO_SPACE)
        survey.futile_count = (unsigned)min_u64(last.futile_count + 1, PAUSE_DOUBLINGS_MAX);

    uint64_t visible = 0;
    struct read_state *read_state = read_state_slot_acquire(&versions->read_state, &visible);
    struct store_sample sample = {.sampler = {.tables = garbage->compactions->tables,
                                              .read_state = read_state,
                                              .keep = version_set_keep(versions),
                                              .next_expiry_ms = UINT64_MAX}};
    survey.tables_bytes = version_bytes(read_state->version);
    survey.horizon = min_u64(sample.sampler.keep.sequence, visible);
    survey.live_bytes = garbage_live_bytes(garbage, survey.tables_bytes);

    /* Take the sample. If it fails, survey.live_bytes keeps the value above, which is derived from
     * the previous one. */
    enum varve_status status = store_sample_take(core, &sample);
    if (status == VARVE_OK)
        live_bytes_record(&sample, &survey);

    /* Request work only in a healthy store. On a full disk sweeps (full_disk_sweep.h) remove the
     * garbage, and a read-only store runs no jobs. */
    if (status == VARVE_OK && survey.tables_bytes > 0 && core_state(core) == VARVE_STATE_OK)
        status = store_sample_act(garbage, &sample, &survey);
    read_state_unref(read_state);
    free(sample.tables);
    if (status != VARVE_OK && status != VARVE_CANCELLED)
        log_write(&core->log, VARVE_LOG_DEBUG, "cannot estimate the garbage in tables now: %s",
                  status_reason(status));

    /* Save the result, which decides when the next sample is due. Repeat a sample that has failed,
     * or that could not act. */
    const uint64_t now_us = env_mono_us(core->env);
    survey.must_repeat |= status != VARVE_OK || core_state(core) == VARVE_STATE_NO_SPACE;
    survey.next_expiry_ms = sample.sampler.next_expiry_ms;
    const struct core_space space = core_space(core);
    survey.is_short_of_space = space.free_bytes < space.usable_bytes / SHORT_OF_SPACE_FRACTION;
    const uint64_t pause_us = survey.is_short_of_space ? SHORT_OF_SPACE_PAUSE_US : PAUSE_US;
    survey.pause_until_us =
        now_us + (pause_us << survey.futile_count) + PAUSE_FACTOR * (now_us - began_us);
    mutex_lock(&garbage->mu.lock);
    garbage->mu.last = survey;
    mutex_unlock(&garbage->mu.lock);
}

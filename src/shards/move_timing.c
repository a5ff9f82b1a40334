/* The limits and thresholds by which a move is paced. "Moves" in README.md explains the design. */
#include "shards/move_timing.h"

#include "base/minmax.h"

#define SILENT_MS 4000u    /* a node renews its record each second */
#define PATIENCE_MS 30000u /* with a driver that saves nothing */
#define PAUSE_MS_MIN 100u  /* after a failure; it doubles */
#define PAUSE_MS_MAX 3200u

#define SAVE_MS 10000u
#define SAVE_BYTES (12u << 20) /* bounds what is copied twice after a failure */

#define SHORT_ROUND_MS 200u /* the last changes may take so long, while writes wait */
#define LONG_ROUND_MS 1000u /* of changes between two pages */
#define FREEZE_MS_MAX 8000u /* less than SHARDS_THAW_MS */

bool move_watch_driver(struct driver_watch *watch, const struct slot_move *move,
                       uint64_t map_revision, uint64_t now_ms)
{
    /* A new map shows progress, unless the same driver has only written a problem into it. */
    const bool is_stuck = move->problem[0] != '\0' && strcmp(move->driver, watch->driver) == 0;
    if (map_revision != watch->map_revision && !is_stuck)
        watch->progress_ms = now_ms;

    watch->map_revision = map_revision;
    memcpy(watch->driver, move->driver, SLOT_NAME_BYTES);
    return now_ms >= watch->progress_ms + PATIENCE_MS;
}

const char *move_choose_driver(const struct cluster_node *nodes, size_t count, const char *driver)
{
    const char *first_alive = NULL;
    for (const struct cluster_node *node = nodes; node < nodes + count; node++) {
        if (node->state != CLUSTER_READY || node->seen_ms > SILENT_MS)
            continue;
        if (strcmp(node->name, driver) == 0)
            return node->name;
        if (first_alive == NULL)
            first_alive = node->name;
    }
    return first_alive;
}

uint64_t move_retry_pause_ms(unsigned failures)
{
    if (failures == 0)
        return 0;
    return min_u64(PAUSE_MS_MIN << min_u64(failures - 1, 8), PAUSE_MS_MAX);
}

bool move_save_is_due(const struct slot_move *saved, bool has_copied, uint64_t copied_bytes,
                      uint64_t saved_ms, uint64_t now_ms)
{
    /* Copying again also means that a problem in the map is over, which the operator should see. */
    if (has_copied && (copied_bytes >= saved->bytes + SAVE_BYTES || saved->problem[0] != '\0'))
        return true;

    /* Even without news, a save shows the other nodes that the driver is at work. */
    return now_ms >= saved_ms + SAVE_MS;
}

void move_record_round(struct copy_rounds *rounds, uint64_t took_ms)
{
    rounds->are_shrinking = rounds->last_ms == 0 || took_ms < rounds->last_ms * 3 / 4;
    rounds->last_ms = max_u64(took_ms, 1);
}

bool move_is_outrun(const struct copy_rounds *rounds)
{
    return rounds->last_ms > LONG_ROUND_MS && !rounds->are_shrinking;
}

bool move_needs_another_round(const struct copy_rounds *rounds)
{
    return rounds->last_ms > SHORT_ROUND_MS && rounds->are_shrinking;
}

uint64_t move_next_freeze_ms(uint64_t limit_ms)
{
    return min_u64(limit_ms * 5 / 4, FREEZE_MS_MAX);
}

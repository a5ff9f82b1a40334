/* Figures of different nodes and ages become comparable as limits of one counter. */
#include "cluster/room.h"

#include "base/minmax.h"

#define DISK_BYTES_PER_BYTE 2u /* a batch is written to the WAL, and then to a table */

void room_note_applied(struct room *room, uint64_t version, uint64_t batch_bytes)
{
    if (room->first_version == 0)
        room->first_version = version;
    room->last_version = version;
    room->written_before[version % ROOM_VERSIONS] = room->written_bytes;
    room->written_bytes += batch_bytes;
}

/* The limit of a disk that had `bytes` of room after the entry `version`. */
static uint64_t limit_of(const struct room *room, uint64_t version, uint64_t bytes)
{
    uint64_t written_bytes = room->written_bytes;
    if (version < room->last_version) {
        const uint64_t oldest =
            max_u64(room->first_version, left_of(room->last_version + 1, ROOM_VERSIONS));
        written_bytes = room->written_before[max_u64(version + 1, oldest) % ROOM_VERSIONS];
    }
    return written_bytes + bytes / DISK_BYTES_PER_BYTE;
}

void room_set_own(struct room *room, uint64_t version, uint64_t bytes)
{
    room->own_limit = limit_of(room, version, bytes);
}

void room_set_nodes(struct room *room, const struct log_nodes *nodes)
{
    uint64_t limits[CLUSTER_NODES_MAX]; /* the highest first */
    size_t count = 0;
    for (const struct log_node *node = nodes->at; node < nodes->at + nodes->count; node++) {
        if (node->room_version == 0)
            continue;

        /* A silent node applies nothing, so nothing is subtracted from its figure. */
        const uint64_t version = node->is_silent ? room->last_version : node->room_version;
        const uint64_t limit = limit_of(room, version, node->room_bytes);
        size_t at = count++;
        for (; at > 0 && limits[at - 1] < limit; at--)
            limits[at] = limits[at - 1];
        limits[at] = limit;
    }

    room->node_count = count;
    if (count > 0)
        room->majority_limit = limits[count / 2];
}

static uint64_t share_of(const struct room *room, uint64_t limit)
{
    const uint64_t bytes = left_of(limit, room->written_bytes) / max_u64(room->node_count, 1);
    return bytes >= ROOM_ALLOWANCE_BYTES_MIN ? bytes : 0;
}

uint64_t room_own_allowance(const struct room *room)
{
    return share_of(room, room->own_limit);
}

uint64_t room_allowance(const struct room *room)
{
    if (room->node_count == 0)
        return room_own_allowance(room);
    return share_of(room, min_u64(room->own_limit, room->majority_limit));
}

/*
 * json/slot_map.h: the map that says which group has which slots, and its JSON:
 *
 *     {"groups":{"a":[{"url":"https://a1:7070","resp":"a1:6380"}],"b":[…]},
 *      "slots":[[0,8191,"a"],[8192,16383,"b"]],
 *      "move":{"id":"7c1f","slots":[0,99],"from":"a","to":"b","phase":"copying"}}
 *
 * A map is a plain value without pointers, of about 180 KiB: keep it on the heap. Thread safe.
 */
#ifndef JSON_SLOT_MAP_H
#define JSON_SLOT_MAP_H

#include "base/hash_slot.h"

#define SLOT_GROUPS_MAX 32u
#define SLOT_NODES_MAX 16u             /* in one group */
#define SLOT_RANGES_MAX 1024u          /* members of "slots" */
#define SLOT_MAP_BYTES_MAX (56u << 10) /* of the JSON that slot_map_write makes */
/* Sizes of texts, with the NUL. */
#define SLOT_NAME_BYTES 33u
#define SLOT_ID_BYTES 65u
#define SLOT_ADDRESS_BYTES 160u
#define SLOT_KEY64_BYTES 5465u /* the longest key, in base64url */

struct slot_node {
    char url[SLOT_ADDRESS_BYTES];  /* http://… or https://… */
    char resp[SLOT_ADDRESS_BYTES]; /* host:port; empty if the node has no Redis port */
};

struct slot_group {
    char name[SLOT_NAME_BYTES]; /* of a-z0-9- */
    unsigned node_count;        /* at least 1 */
    struct slot_node nodes[SLOT_NODES_MAX];
};

/* The target of a move is in phase SLOT_IMPORTING; the source goes through the others. */
enum slot_phase { SLOT_NO_MOVE, SLOT_COPYING, SLOT_IMPORTING, SLOT_FROZEN, SLOT_GIVEN };

/* Where the next driver of a move continues. */
struct slot_resume {
    char position[48];              /* in the source's changes; empty: it begins from nothing */
    char after64[SLOT_KEY64_BYTES]; /* the pages are copied up to this key; empty: all of them */
};

struct slot_move {
    enum slot_phase phase;
    char id[SLOT_ID_BYTES]; /* of a-z0-9- */
    unsigned first, last;   /* the slots, both included */
    unsigned from, to;      /* indexes into `groups` */
    uint64_t above;         /* the target's revision is raised to at least this; 0: not set */

    /* The nodes write these. The texts may be empty. */
    char driver[SLOT_NAME_BYTES]; /* the node of this group that does the work */
    uint64_t keys, bytes;         /* copied so far */
    char problem[256];            /* why it is stuck */
    struct slot_resume resume;
};

struct slot_map {
    unsigned group_count;
    uint8_t owners[SLOT_COUNT]; /* indexes into `groups` */
    struct slot_move move;
    struct slot_set unconfirmed; /* slots that this group owns, but does not serve yet */
    uint64_t history;            /* of the store that the map was written to; 0: not set */
    struct slot_group groups[SLOT_GROUPS_MAX];
};

/* Parses and validates a map. Each slot must have exactly one owner. The slots of a move must
 * belong to its source, and in phase SLOT_GIVEN to its target; in phase SLOT_IMPORTING, to any but
 * the target. Returns VARVE_INVALID, with the reason in `ret_error` (which may be NULL), or
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status slot_map_parse(struct varve_slice json, struct slot_map *ret_map,
                                            struct varve_error *ret_error);
/* Appends the map as JSON. */
MUST_CHECK enum varve_status slot_map_write(const struct slot_map *map, struct buf *out);
/* The same without `history`, and without the move's `resume`, which has a key. */
MUST_CHECK enum varve_status slot_map_write_public(const struct slot_map *map, struct buf *out);

/* Makes the move's target the owner of its slots. */
void slot_map_give(struct slot_map *map);

/* Returns the index of the group with this name, or -1. */
int slot_map_find(const struct slot_map *map, struct varve_slice name);
void slot_map_slots_of(const struct slot_map *map, unsigned group, struct slot_set *ret_set);
/* Returns the last slot of the range of slots with one owner that begins at `first`. */
unsigned slot_map_range_end(const struct slot_map *map, unsigned first);
/* "copying", "importing", "frozen" or "given"; "none" for SLOT_NO_MOVE. */
const char *slot_phase_name(enum slot_phase phase);

#endif

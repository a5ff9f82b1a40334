/* Maps come from clients, peers and the disk, so all of their content is checked. */
#include "json/slot_map.h"

#include <assert.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/slice.h"
#include "json/jansson_tree.h"

#define NO_OWNER 0xffu
/* Revisions stay below 2^53, and the target of a move needs room for its own. */
#define ABOVE_END ((json_int_t)1 << 52)
#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-"
#define BASE64_CHARACTERS NAME_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZ_"
#define HOST_CHARACTERS BASE64_CHARACTERS ".:[]%"

#define REFUSE(...) error_set(ret_error, VARVE_INVALID, __VA_ARGS__)

static const char *const phase_names[] = {"none", "copying", "importing", "frozen", "given"};

const char *slot_phase_name(enum slot_phase phase)
{
    return phase_names[phase];
}

int slot_map_find(const struct slot_map *map, struct varve_slice name)
{
    for (unsigned i = 0; i < map->group_count; i++) {
        if (slice_is(name, map->groups[i].name))
            return (int)i;
    }
    return -1;
}

unsigned slot_map_range_end(const struct slot_map *map, unsigned first)
{
    unsigned last = first;
    while (last + 1 < SLOT_COUNT && map->owners[last + 1] == map->owners[first])
        last++;
    return last;
}

void slot_map_slots_of(const struct slot_map *map, unsigned group, struct slot_set *ret_set)
{
    *ret_set = (struct slot_set){0};
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (map->owners[slot] == group)
            slot_set_add(ret_set, slot, slot);
    }
}

void slot_map_give(struct slot_map *map)
{
    const struct slot_move *move = &map->move;
    assert(move->first <= move->last && move->last < SLOT_COUNT);
    memset(map->owners + move->first, (int)move->to, move->last - move->first + 1);
}

/* Copies a text that is not empty, fits into `size` bytes, and has only these characters. */
static bool copy_text(char *to, size_t size, const char *text, const char *characters)
{
    size_t length = strlen(text);
    if (length == 0 || length >= size || strspn(text, characters) != length)
        return false;
    memcpy(to, text, length + 1);
    return true;
}

static bool has_port(const char *address)
{
    const char *colon = strrchr(address, ':');
    if (colon == NULL || colon == address || colon[1 + strspn(colon + 1, "0123456789")] != 0)
        return false;
    unsigned long port = strtoul(colon + 1, NULL, 10);
    return port > 0 && port <= UINT16_MAX;
}

/* Reads a node's "url", and "resp", the optional address of its Redis port. Returns false if either
 * is malformed. */
static bool read_node(json_t *object, struct slot_node *ret_node)
{
    const char *url;
    json_t *resp = json_null();
    tree_drop_null(object, "resp");
    if (json_unpack(object, "{s:s, s?o !}", "url", &url, "resp", &resp) != 0 ||
        (strncmp(url, "http://", 7) != 0 && strncmp(url, "https://", 8) != 0) ||
        !copy_text(ret_node->url, sizeof ret_node->url, url, HOST_CHARACTERS "/~"))
        return false;
    return json_is_null(resp) || (json_is_string(resp) && has_port(json_string_value(resp)) &&
                                  copy_text(ret_node->resp, sizeof ret_node->resp,
                                            json_string_value(resp), HOST_CHARACTERS));
}

/* Reads the member "groups" into the map: each group's name and the addresses of its nodes. */
static enum varve_status read_groups(json_t *groups, struct slot_map *map,
                                     struct varve_error *ret_error)
{
    if (json_object_size(groups) == 0 || json_object_size(groups) > SLOT_GROUPS_MAX)
        return REFUSE("\"groups\" must be an object with 1 to %u members", SLOT_GROUPS_MAX);
    for (void *at = json_object_iter(groups); at != NULL; at = json_object_iter_next(groups, at)) {
        struct slot_group *group = &map->groups[map->group_count++];
        *group = (struct slot_group){0};
        json_t *nodes = json_object_iter_value(at);
        if (!copy_text(group->name, sizeof group->name, json_object_iter_key(at), NAME_CHARACTERS))
            return REFUSE("a group's name must be 1 to %u of a-z0-9-", SLOT_NAME_BYTES - 1);
        if (json_array_size(nodes) == 0 || json_array_size(nodes) > SLOT_NODES_MAX)
            return REFUSE("group %s must be an array of 1 to %u nodes", group->name,
                          SLOT_NODES_MAX);
        for (; group->node_count < json_array_size(nodes); group->node_count++) {
            if (!read_node(json_array_get(nodes, group->node_count),
                           &group->nodes[group->node_count]))
                return REFUSE("a node of group %s must have \"url\" (http or https) and may have "
                              "\"resp\" (host:port), each of at most %u bytes",
                              group->name, SLOT_ADDRESS_BYTES - 1);
        }
    }
    return VARVE_OK;
}

static bool is_range(json_int_t first, json_int_t last)
{
    return first >= 0 && first <= last && last < SLOT_COUNT;
}

/* Reads the member "slots", a list of [first, last, group], into map->owners. Each slot must have
 * exactly one owner among the map's groups. */
static enum varve_status read_slots(json_t *ranges, struct slot_map *map,
                                    struct varve_error *ret_error)
{
    if (!json_is_array(ranges) || json_array_size(ranges) > SLOT_RANGES_MAX)
        return REFUSE("\"slots\" must be an array of at most %u ranges", SLOT_RANGES_MAX);
    memset(map->owners, NO_OWNER, sizeof map->owners);
    for (size_t i = 0; i < json_array_size(ranges); i++) {
        json_int_t first, last;
        const char *name;
        if (json_unpack(json_array_get(ranges, i), "[I, I, s !]", &first, &last, &name) != 0 ||
            !is_range(first, last))
            return REFUSE("a range of slots must be [first, last, group], from 0 to %u",
                          SLOT_COUNT - 1);
        int group = slot_map_find(map, varve_slice_str(name));
        if (group < 0)
            return REFUSE("the owner of slot %u is not in \"groups\"", (unsigned)first);
        for (unsigned slot = (unsigned)first; slot <= last; slot++) {
            if (map->owners[slot] != NO_OWNER)
                return REFUSE("slot %u is listed twice", slot);
            map->owners[slot] = (uint8_t)group;
        }
    }
    const uint8_t *gap = memchr(map->owners, NO_OWNER, sizeof map->owners);
    if (gap != NULL)
        return REFUSE("slot %u has no owner", (unsigned)(gap - map->owners));
    return VARVE_OK;
}

static bool read_resume(json_t *object, struct slot_resume *ret_resume)
{
    const char *position, *after64 = NULL;
    tree_drop_null(object, "after64");
    return json_unpack(object, "{s:s, s?s !}", "position", &position, "after64", &after64) == 0 &&
           copy_text(ret_resume->position, sizeof ret_resume->position, position,
                     "0123456789abcdef.") &&
           (after64 == NULL ||
            copy_text(ret_resume->after64, SLOT_KEY64_BYTES, after64, BASE64_CHARACTERS));
}

/* Reads the "progress" of a move of slots: the node that drives it, what it has copied, why it is
 * stuck, and where to resume. Returns false if that is malformed. */
static bool read_progress(json_t *object, struct slot_move *move)
{
    const char *driver, *problem = "";
    json_int_t keys, bytes;
    json_t *resume = NULL;
    tree_drop_null(object, "problem");
    tree_drop_null(object, "resume");
    if (json_unpack(object, "{s:s, s:I, s:I, s?s, s?o !}", "driver", &driver, "keys", &keys,
                    "bytes", &bytes, "problem", &problem, "resume", &resume) != 0 ||
        keys < 0 || bytes < 0)
        return false;

    move->keys = (uint64_t)keys;
    move->bytes = (uint64_t)bytes;
    snprintf(move->problem, sizeof move->problem, "%s", problem);
    return copy_text(move->driver, sizeof move->driver, driver, HOST_CHARACTERS) &&
           (resume == NULL || read_resume(resume, &move->resume));
}

/* Reads the member "move", a transfer of slots between two groups, into map->move. Checks it
 * against the map's groups and owners, which must have been read. */
static enum varve_status read_move(json_t *object, struct slot_map *map,
                                   struct varve_error *ret_error)
{
    struct slot_move *move = &map->move;
    const char *id, *from_name, *to_name, *phase;
    json_int_t first, last, above = 0;
    json_t *progress = NULL;
    tree_drop_null(object, "above");
    tree_drop_null(object, "progress");
    if (json_unpack(object, "{s:s, s:[I, I !], s:s, s:s, s:s, s?I, s?o !}", "id", &id, "slots",
                    &first, &last, "from", &from_name, "to", &to_name, "phase", &phase, "above",
                    &above, "progress", &progress) != 0 ||
        !is_range(first, last))
        return REFUSE("\"move\" must have \"id\", \"slots\" as [first, last], \"from\", \"to\" and "
                      "\"phase\", and may have \"above\" and \"progress\"");

    if (progress != NULL && !read_progress(progress, move))
        return REFUSE("a move's \"progress\" is not as the nodes write it");
    if (!copy_text(move->id, sizeof move->id, id, NAME_CHARACTERS))
        return REFUSE("a move's id must be 1 to %u of a-z0-9-", SLOT_ID_BYTES - 1);
    int from = slot_map_find(map, varve_slice_str(from_name));
    int to = slot_map_find(map, varve_slice_str(to_name));
    if (from < 0 || to < 0 || from == to)
        return REFUSE("\"from\" and \"to\" must be two different members of \"groups\"");
    for (enum slot_phase p = SLOT_COPYING; p <= SLOT_GIVEN; p++)
        if (strcmp(phase, phase_names[p]) == 0)
            move->phase = p;
    if (move->phase == SLOT_NO_MOVE)
        return REFUSE("\"phase\" must be copying, importing, frozen or given");
    if (above < 0 || above >= ABOVE_END)
        return REFUSE("\"above\" must be a revision below 2^52");

    move->first = (unsigned)first;
    move->last = (unsigned)last;
    move->from = (unsigned)from;
    move->to = (unsigned)to;
    move->above = (uint64_t)above;

    /* In the source's map, the slots belong to the source until they are given. The target's map
     * (SLOT_IMPORTING) has only hints about other groups, so any owner but the target is valid. */
    const unsigned expected = move->phase == SLOT_GIVEN ? move->to : move->from;
    for (unsigned slot = move->first; slot <= move->last; slot++) {
        unsigned owner = map->owners[slot];
        if (move->phase == SLOT_IMPORTING ? owner == move->to : owner != expected)
            return REFUSE("in phase %s, slot %u cannot belong to group %s", phase, slot,
                          map->groups[owner].name);
    }
    return VARVE_OK;
}

/* Reads the members of a map's JSON object into `map`. */
static enum varve_status read_map(json_t *root, struct slot_map *map, struct varve_error *ret_error)
{
    map->group_count = 0;
    map->move = (struct slot_move){0};
    json_t *groups, *ranges, *move = json_null();
    const char *unconfirmed = "", *history = "";
    tree_drop_null(root, "unconfirmed");
    tree_drop_null(root, "history");
    if (json_unpack(root, "{s:o, s:o, s?o, s?s, s?s !}", "groups", &groups, "slots", &ranges,
                    "move", &move, "unconfirmed", &unconfirmed, "history", &history) != 0)
        return REFUSE("a map must have \"groups\" and \"slots\", and may have \"move\" and "
                      "\"unconfirmed\"");

    RETURN_UNLESS_OK(read_groups(groups, map, ret_error));
    map->history = strtoull(history, NULL, 16);
    if (!slot_set_parse(varve_slice_str(unconfirmed), &map->unconfirmed))
        return REFUSE("\"unconfirmed\" must be a text such as 0-99,200-299");
    RETURN_UNLESS_OK(read_slots(ranges, map, ret_error));
    if (json_is_null(move))
        return VARVE_OK;
    return read_move(move, map, ret_error);
}

enum varve_status slot_map_parse(struct varve_slice json, struct slot_map *ret_map,
                                 struct varve_error *ret_error)
{
    /* Leave room for white space, but bound the tree that jansson builds. */
    if (json.size == 0 || json.size > 4 * SLOT_MAP_BYTES_MAX)
        return REFUSE("a map must have 1 to %u bytes", 4 * SLOT_MAP_BYTES_MAX);
    json_error_t failure;
    json_t *root = json_loadb((const char *)json.data, json.size, JSON_REJECT_DUPLICATES, &failure);

    /* Most of jansson's failed allocations leave the error without a text. */
    if (root == NULL &&
        (failure.text[0] == 0 || json_error_code(&failure) == json_error_out_of_memory))
        return error_no_memory(ret_error);
    if (root == NULL)
        return REFUSE("the map is not valid JSON at byte %d", failure.position);

    const enum varve_status status = read_map(root, ret_map, ret_error);
    json_decref(root);
    return status;
}

static void add_group(json_t **groups, const struct slot_group *group)
{
    json_t *nodes = json_array();
    for (unsigned i = 0; i < group->node_count; i++) {
        json_t *node = json_object();
        tree_set(&node, "url", tree_text(group->nodes[i].url));
        if (group->nodes[i].resp[0] != 0)
            tree_set(&node, "resp", tree_text(group->nodes[i].resp));
        tree_append(&nodes, node);
    }
    tree_set(groups, group->name, nodes);
}

/* Adds the member "progress" to the JSON object of a move of slots. */
static void add_progress(json_t **object, const struct slot_move *move, bool is_public)
{
    json_t *progress = json_object();
    tree_set(&progress, "driver", tree_text(move->driver));
    tree_set(&progress, "keys", tree_uint(move->keys));
    tree_set(&progress, "bytes", tree_uint(move->bytes));
    if (move->problem[0] != '\0')
        tree_set(&progress, "problem", tree_text(move->problem));

    /* A public map omits `resume`, because that contains a key. It omits the position too: if the
     * map is written back with only that, the copy would skip keys instead of beginning anew. */
    if (!is_public && move->resume.position[0] != '\0') {
        json_t *resume = json_pack("{s:s}", "position", move->resume.position);
        if (move->resume.after64[0] != '\0')
            tree_set(&resume, "after64", tree_text(move->resume.after64));
        tree_set(&progress, "resume", resume);
    }
    tree_set(object, "progress", progress);
}

/* Adds the member "move", the transfer of slots that is under way, to a map's JSON object. */
static void add_move(json_t **root, const struct slot_map *map, bool is_public)
{
    const struct slot_move *move = &map->move;
    json_t *object = json_object();
    tree_set(&object, "id", tree_text(move->id));
    tree_set(&object, "slots", json_pack("[i, i]", (int)move->first, (int)move->last));
    tree_set(&object, "from", tree_text(map->groups[move->from].name));
    tree_set(&object, "to", tree_text(map->groups[move->to].name));
    tree_set(&object, "phase", tree_text(phase_names[move->phase]));
    if (move->above != 0)
        tree_set(&object, "above", tree_uint(move->above));
    if (move->driver[0] != '\0')
        add_progress(&object, move, is_public);
    tree_set(root, "move", object);
}

static void add_confirmation(json_t **root, const struct slot_map *map, bool is_public)
{
    if (map->history != 0 && !is_public)
        tree_set(root, "history", tree_id(map->history));

    struct buf slots = {0};
    if (slot_set_format(&map->unconfirmed, &slots) != VARVE_OK)
        tree_set(root, "unconfirmed", NULL); /* out of memory, which fails the whole tree */
    else if (slots.size > 0)
        tree_set(root, "unconfirmed", tree_bytes(buf_slice(&slots)));
    buf_deinit(&slots);
}

/* Appends the map as JSON. A public map omits its history, and where its move resumes. */
static enum varve_status write_map(const struct slot_map *map, bool is_public, struct buf *out)
{
    json_t *groups = json_object();
    for (unsigned i = 0; i < map->group_count; i++)
        add_group(&groups, &map->groups[i]);

    json_t *slots = json_array();
    for (unsigned first = 0, last; first < SLOT_COUNT; first = last + 1) {
        last = slot_map_range_end(map, first);
        const char *owner = map->groups[map->owners[first]].name;
        tree_append(&slots, json_pack("[i, i, s]", (int)first, (int)last, owner));
    }

    json_t *root = json_pack("{s:o, s:o}", "groups", groups, "slots", slots);
    if (map->move.phase != SLOT_NO_MOVE)
        add_move(&root, map, is_public);
    add_confirmation(&root, map, is_public);
    return tree_write(root, out);
}

enum varve_status slot_map_write(const struct slot_map *map, struct buf *out)
{
    return write_map(map, /* is_public */ false, out);
}

enum varve_status slot_map_write_public(const struct slot_map *map, struct buf *out)
{
    return write_map(map, /* is_public */ true, out);
}

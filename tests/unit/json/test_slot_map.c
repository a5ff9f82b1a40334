/* The slots of keys, sets of them, and the map. */
#include <stdio.h>

#include "budget.h"
#include "suite.h"
#include "json/slot_map.h"

static struct slot_map map;

/* The prefix only permutes the slots, so one that reaches all of them stands for any. */
TEST(a_suffix_is_found_that_moves_a_key_into_any_slot)
{
    const size_t prefix_bytes = strlen("k.lock-");
    const unsigned stride = (unsigned)budget_choose(16, 1, 1);
    for (unsigned slot = (unsigned)budget_offset(stride); slot < SLOT_COUNT; slot += stride) {
        uint8_t key[] = "k.lock-....";

        slot_find_suffix(varve_slice_of(key, prefix_bytes), slot, key + prefix_bytes);

        ck_assert_uint_eq(slot_of_key(varve_slice_of(key, prefix_bytes + SLOT_SUFFIX_BYTES)), slot);
    }
}

static unsigned slot_of(const char *key)
{
    return slot_of_key(varve_slice_str(key));
}

/* The numbers are those of CLUSTER KEYSLOT in Redis. */
TEST(keys_have_the_slots_of_redis_cluster)
{
    ck_assert_uint_eq(slot_of("123456789"), 0x31c3);
    ck_assert_uint_eq(slot_of("foo"), 12182);
}

/* As in Redis, the tag is what stands between the first { and the next }, unless that is empty. */
TEST(a_key_with_a_hash_tag_has_the_slot_of_the_tag)
{
    ck_assert_uint_eq(slot_of("x{foo}{bar}"), slot_of("foo"));
    ck_assert_uint_eq(slot_of("}{foo}"), slot_of("foo"));
    ck_assert_uint_eq(slot_of("a{{bar}}"), slot_of("{bar"));
    ck_assert_uint_ne(slot_of("{}{foo}"), slot_of("foo"));
}

TEST(a_prefix_has_a_slot_only_if_it_holds_a_whole_hash_tag)
{
    unsigned slot = 0;

    ck_assert(slot_of_prefix(varve_slice_str("a{foo}"), &slot));
    ck_assert_uint_eq(slot, slot_of("foo"));

    ck_assert(!slot_of_prefix(varve_slice_str("a{foo"), &slot));
    ck_assert(!slot_of_prefix(varve_slice_str("{}{foo}"), &slot)); /* the first tag is empty */
    ck_assert(!slot_of_prefix((struct varve_slice){0}, &slot));
}

TEST(a_set_of_slots_is_written_as_sorted_and_merged_ranges)
{
    struct slot_set set;
    struct buf text = {0};
    ck_assert(slot_set_parse(varve_slice_str("16383,64-127, 0,63,200-1000"), &set));

    ck_ok(slot_set_format(&set, &text));

    ck_assert_str_eq((char *)text.data, "0-0,63-127,200-1000,16383-16383");
    ck_assert_uint_eq(slot_set_count(&set), 1 + (127 - 63 + 1) + (1000 - 200 + 1) + 1);
    buf_deinit(&text);
}

TEST(empty_text_is_the_empty_set_of_slots)
{
    struct slot_set set = {0};
    slot_set_add(&set, 0, SLOT_COUNT - 1); /* the parser must replace this */

    ck_assert(slot_set_parse(varve_slice_str(""), &set));

    ck_assert_uint_eq(slot_set_count(&set), 0);
}

/* The last slot is 16383. */
TEST(a_malformed_set_of_slots_is_refused)
{
    static const char *const malformed[] = {
        ",", "1,", "-1", "1-", "2-1", "1x", "1-2-3", "16384", "99999999999999999999"};
    struct slot_set set;

    for (size_t i = 0; i < COUNT_OF(malformed); i++)
        ck_assert_msg(!slot_set_parse(varve_slice_str(malformed[i]), &set), "%s", malformed[i]);
}

/* The JSON of the parts of a map with the groups a and b, in which ' stands for ". A part that is
 * NULL gets a valid default. */
struct map_parts {
    const char *nodes_of_a;
    const char *slots;     /* by default, a has the slots 0 to 8, and b the rest */
    const char *move;      /* by default, there is none */
    const char *handovers; /* the elements of their list; by default, there is none */
};

static struct varve_slice with_double_quotes(char *json)
{
    for (char *quote; (quote = strchr(json, '\'')) != NULL;)
        *quote = '"';
    return varve_slice_str(json);
}

/* Parses a map into `map`. */
static enum varve_status parse_map(struct map_parts parts, struct varve_error *ret_error)
{
    char json[1024];
    snprintf(json, sizeof json,
             "{'groups':{'a':[%s],'b':[{'url':'http://b'}]},'slots':[%s]%s%s%s%s%s}",
             parts.nodes_of_a != NULL ? parts.nodes_of_a : "{'url':'https://a:1','resp':'[::1]:2'}",
             parts.slots != NULL ? parts.slots : "[9,16383,'b'],[0,3,'a'],[4,8,'a']",
             parts.move != NULL ? ",'move':" : "", parts.move != NULL ? parts.move : "",
             parts.handovers != NULL ? ",'handovers':{'after':3,'list':[" : "",
             parts.handovers != NULL ? parts.handovers : "", parts.handovers != NULL ? "]}" : "");
    return slot_map_parse(with_double_quotes(json), &map, ret_error);
}

/* A move of the slots "first,last" from a to b, with further members. */
#define MOVE(slots, rest) "{'id':'7c','slots':[" slots "],'from':'a','to':'b'," rest "}"

TEST(a_map_is_written_with_sorted_and_merged_ranges_and_a_fixed_order_of_members)
{
    const struct map_parts parts = {
        .nodes_of_a = "{'url':'https://a:1','resp':'[::1]:2'}",
        .slots = "[9,16383,'b'],[0,3,'a'],[4,8,'a']",
        .move = "{'id':'7c','slots':[1,2],'from':'a','to':'b','above':5,'phase':'importing'}"};
    struct buf json = {0};
    ck_ok(parse_map(parts, NULL));

    ck_ok(slot_map_write(&map, &json));

    ck_ok(buf_append_byte(&json, '\0'));
    ck_assert_str_eq((char *)json.data,
                     "{\"groups\":{\"a\":[{\"url\":\"https://a:1\",\"resp\":\"[::1]:2\"}],"
                     "\"b\":[{\"url\":\"http://b\"}]},"
                     "\"slots\":[[0,8,\"a\"],[9,16383,\"b\"]],"
                     "\"move\":{\"id\":\"7c\",\"slots\":[1,2],\"from\":\"a\",\"to\":\"b\","
                     "\"phase\":\"importing\",\"above\":5}}");
    buf_deinit(&json);
}

/* A handover of the slots "first,last" between a and another group. */
#define HANDOVER(kind, slots, other)                                                               \
    "{'kind':'" kind "','revision':7,'time_ms':1,'slots':[" slots "],'group':'" other              \
    "','url':'http://" other "'}"

static bool contains(const struct buf *json, const char *text)
{
    return memmem(json->data, json->size, text, strlen(text)) != NULL;
}

TEST(handovers_are_written_only_for_nodes_and_only_if_there_are_any)
{
    struct buf without = {0}, for_clients = {0}, for_nodes = {0};
    ck_ok(parse_map((struct map_parts){0}, NULL));
    ck_ok(slot_map_write(&map, &without));
    ck_ok(parse_map((struct map_parts){.handovers = HANDOVER("gave", "9,20", "b")}, NULL));

    ck_ok(slot_map_write_public(&map, &for_clients));
    ck_ok(slot_map_write(&map, &for_nodes));

    ck_assert(!contains(&without, "handovers") && !contains(&for_clients, "handovers"));
    ck_ok(slot_map_parse(buf_slice(&for_nodes), &map, NULL));
    ck_assert(map.handovers.after == 3 && map.handovers.count == 1);
    ck_assert(map.handovers.at[0].revision == 7 && map.handovers.at[0].last == 20);
    buf_deinit(&without);
    buf_deinit(&for_clients);
    buf_deinit(&for_nodes);
}

static const char *owner_of(unsigned slot)
{
    return map.groups[map.owners[slot]].name;
}

TEST(undoing_handovers_leads_back_to_earlier_owners_even_if_they_were_removed)
{
    const char *handovers = HANDOVER("took", "0,20", "c") "," HANDOVER("gave", "9,20", "b");
    ck_ok(parse_map((struct map_parts){.handovers = handovers}, NULL));
    const unsigned a = (unsigned)slot_map_find(&map, varve_slice_str("a"));

    slot_map_undo_handover(&map, a);
    ck_assert_str_eq(owner_of(20), "a");
    ck_assert_str_eq(owner_of(21), "b");

    slot_map_undo_handover(&map, a);
    ck_assert_str_eq(owner_of(0), "c");
    ck_assert_str_eq(owner_of(20), "c");
    ck_assert_str_eq(map.groups[map.owners[0]].nodes[0].url, "http://c");
    ck_assert_uint_eq(map.handovers.count, 0);
}

/* Serializers of typed languages write null for a member that is not set. */
TEST(null_stands_for_an_absent_member)
{
    const struct map_parts parts = {
        .nodes_of_a = "{'url':'http://a','resp':null}",
        .move =
            MOVE("1,2", "'above':null,'progress':null,'phase':'importing'") ",'unconfirmed':null"};

    ck_ok(parse_map(parts, NULL));
}

/* A map with every field, in the form in which slot_map_write writes it. */
static const char full_map[] =
    "{'groups':{'a':[{'url':'http://a','resp':'a:1'}],'b':[{'url':'http://b'}]},"
    "'slots':[[0,8,'a'],[9,16383,'b']],"
    "'move':{'id':'7c','slots':[1,2],'from':'a','to':'b','phase':'copying','above':5,"
    "'progress':{'driver':'n','keys':1,'bytes':2,'problem':'p','waits_for_backup':true,"
    "'resume':{'position':'a.1','after64':'aw'}}},"
    "'history':'00000000000000ab','unconfirmed':'0-3',"
    "'handovers':{'after':3,'list':[" HANDOVER("gave", "9,20", "b") "]}}";

/* The objects of `full_map` that have fields. The names in "groups" are data, not fields. */
static const struct map_object {
    const char *name;
    const char *first_field;
} map_objects[] = {
    {"map", "'groups'"},      {"node", "'url'"},        {"move", "'id'"},
    {"progress", "'driver'"}, {"resume", "'position'"}, {"handovers", "'after'"},
    {"handover", "'kind'"},
};

TEST_EACH(unknown_field_is_ignored_unless_parsing_is_strict, object, map_objects)
{
    char known[1024], extended[1024];
    const char *rest = strstr(full_map, object->first_field);
    snprintf(known, sizeof known, "%s", full_map);
    snprintf(extended, sizeof extended, "%.*s'later':{'slots':[null,1.5]},%s",
             (int)(rest - full_map), full_map, rest);
    struct buf written = {0};

    ck_ok(slot_map_parse_strict(with_double_quotes(known), &map, NULL));
    ck_status(slot_map_parse_strict(with_double_quotes(extended), &map, NULL), VARVE_INVALID);
    ck_ok(slot_map_parse(varve_slice_str(extended), &map, NULL));

    ck_ok(slot_map_write(&map, &written));
    ck_ok(buf_append_byte(&written, '\0'));
    ck_assert_str_eq((char *)written.data, known);
    buf_deinit(&written);
}

static const struct wrong_map {
    const char *name;
    struct map_parts parts;
    const char *reason;
} wrong_maps[] = {
    {"group without nodes", {.nodes_of_a = ""}, "1 to 16 nodes"},
    {"URL of a file", {.nodes_of_a = "{'url':'file:///a'}"}, "http or https"},
    {"URL with a password", {.nodes_of_a = "{'url':'http://u:p@a'}"}, "http or https"},
    {"Redis address without a port", {.nodes_of_a = "{'url':'http://a','resp':'a'}"}, "host:port"},
    {"Redis port too large", {.nodes_of_a = "{'url':'http://a','resp':'a:65536'}"}, "host:port"},
    {"line break in a host", {.nodes_of_a = "{'url':'http://a','resp':'a\\r\\n:1'}"}, "host:port"},
    {"duplicate member", {.nodes_of_a = "{'url':'http://a','url':'http://b'}"}, "not valid JSON"},
    {"slot without an owner", {.slots = "[0,16382,'a']"}, "slot 16383 has no owner"},
    {"slot with two owners", {.slots = "[0,16383,'a'],[7,7,'b']"}, "slot 7 is listed twice"},
    {"slot after the last", {.slots = "[0,16384,'a']"}, "from 0 to 16383"},
    {"negative slot", {.slots = "[-1,16383,'a']"}, "from 0 to 16383"},
    {"unknown owner", {.slots = "[0,16383,'c']"}, "not in \"groups\""},
    {"empty list of handovers", {.handovers = ""}, "handovers"},
    {"handover of an unknown kind", {.handovers = HANDOVER("lent", "1,2", "b")}, "handovers"},
    {"handover beyond the last slot", {.handovers = HANDOVER("gave", "1,16384", "b")}, "handovers"},
    {"handover without a group", {.handovers = HANDOVER("gave", "1,2", "")}, "handovers"},
    {"move of a reversed range", {.move = MOVE("2,1", "'phase':'copying'")}, "[first, last]"},
    {"move without a real phase", {.move = MOVE("1,2", "'phase':'none'")}, "\"phase\" must be"},
    {"move above revision 2^52",
     {.move = MOVE("1,2", "'phase':'importing','above':4503599627370496")},
     "2^52"},
    {"frozen slot that the source does not own",
     {.move = MOVE("8,9", "'phase':'frozen'")},
     "slot 9 cannot belong to group b"},
    {"imported slot that the target already owns",
     {.move = MOVE("8,9", "'phase':'importing'")},
     "slot 9 cannot belong to group b"},
    {"given slot that the source still owns",
     {.move = MOVE("8,9", "'phase':'given'")},
     "slot 8 cannot belong to group a"},
};

TEST_EACH(a_wrong_map_is_refused_with_the_reason, wrong, wrong_maps)
{
    struct varve_error error = {0};

    ck_status(parse_map(wrong->parts, &error), VARVE_INVALID);

    ck_assert_msg(strstr(error.text, wrong->reason) != NULL, "%s", error.text);
}

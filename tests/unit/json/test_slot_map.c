/* The slots of keys, sets of them, and the map. */
#include <stdio.h>

#include "budget.h"
#include "suite.h"
#include "json/slot_map.h"

static struct slot_map map;

/* The numbers are those of CLUSTER KEYSLOT in Redis. */
/* The prefix only permutes the slots, so one that reaches all of them stands for any. */
TEST(a_suffix_reaches_every_slot)
{
    const unsigned stride = (unsigned)budget_choose(16, 1, 1);
    for (unsigned slot = (unsigned)budget_offset(stride); slot < SLOT_COUNT; slot += stride) {
        uint8_t key[] = "k.lock-....";
        slot_find_suffix(varve_slice_of(key, 7), slot, key + 7);
        ck_assert_uint_eq(slot_of_key(varve_slice_of(key, 11)), slot);
    }
}

TEST(keys_have_the_slots_of_redis_cluster)
{
    unsigned slot = 0;
    ck_assert_uint_eq(slot_of_key(varve_slice_str("123456789")), 0x31c3);
    ck_assert_uint_eq(slot_of_key(varve_slice_str("foo")), 12182);
    ck_assert_uint_eq(slot_of_key(varve_slice_str("x{foo}{bar}")), 12182);
    ck_assert_uint_eq(slot_of_key(varve_slice_str("}{foo}")), 12182);
    ck_assert_uint_eq(slot_of_key(varve_slice_str("a{{bar}}")),
                      slot_of_key(varve_slice_str("{bar")));
    ck_assert_uint_ne(slot_of_key(varve_slice_str("{}{foo}")), 12182);
    ck_assert(slot_of_prefix(varve_slice_str("a{foo}"), &slot) && slot == 12182);
    ck_assert(!slot_of_prefix(varve_slice_str("a{foo"), &slot) &&
              !slot_of_prefix(varve_slice_str("{}{foo}"), &slot) &&
              !slot_of_prefix((struct varve_slice){0}, &slot));
}

TEST(sets_are_written_as_runs)
{
    static const char *const malformed[] = {
        ",", "1,", "-1", "1-", "2-1", "1x", "1-2-3", "16384", "99999999999999999999"};
    struct slot_set set;
    struct buf text = {0};
    ck_assert(slot_set_parse(varve_slice_str("16383,64-127, 0,63,200-1000"), &set));
    ck_assert_uint_eq(slot_set_count(&set), 868);
    ck_ok(slot_set_format(&set, &text));
    ck_assert_str_eq((char *)text.data, "0-0,63-127,200-1000,16383-16383");
    buf_deinit(&text);
    ck_assert(slot_set_parse(varve_slice_str(""), &set) && slot_set_count(&set) == 0);
    for (size_t i = 0; i < ARRAY_COUNT(malformed); i++)
        ck_assert_msg(!slot_set_parse(varve_slice_str(malformed[i]), &set), "%s", malformed[i]);
}

/* Parses a map in which ' stands for ". */
static enum varve_status parse(const char *node, const char *slots, const char *move,
                               struct varve_error *ret_error)
{
    char json[512];
    snprintf(json, sizeof json, "{'groups':{'a':[%s],'b':[{'url':'http://b'}]},'slots':[%s]%s%s}",
             node != NULL ? node : "{'url':'https://a:1','resp':'[::1]:2'}",
             slots != NULL ? slots : "[9,16383,'b'],[0,3,'a'],[4,8,'a']",
             move != NULL ? ",'move':" : "", move != NULL ? move : "");
    for (char *quote; (quote = strchr(json, '\'')) != NULL;)
        *quote = '"';
    return slot_map_parse(varve_slice_str(json), &map, ret_error);
}

#define MOVE(slots, rest) "{'id':'7c','slots':[" slots "],'from':'a','to':'b'," rest "}"

TEST(a_map_is_written_in_one_form)
{
    struct buf json = {0};
    ck_ok(parse(NULL, NULL, MOVE("1,2", "'above':5,'phase':'importing'"), NULL));
    ck_ok(slot_map_write(&map, &json));
    ck_ok(buf_append_byte(&json, 0));
    ck_assert_str_eq((char *)json.data,
                     "{\"groups\":{\"a\":[{\"url\":\"https://a:1\",\"resp\":\"[::1]:2\"}],\"b\":[{"
                     "\"url\":\"http://b\"}]},\"slots\":[[0,8,\"a\"],[9,16383,\"b\"]],\"move\":{"
                     "\"id\":\"7c\",\"slots\":[1,2],\"from\":\"a\",\"to\":\"b\",\"phase\":"
                     "\"importing\",\"above\":5}}");
    buf_deinit(&json);
}

TEST(null_stands_for_an_absent_member)
{
    ck_ok(
        parse("{'url':'http://a','resp':null}", NULL,
              MOVE("1,2", "'above':null,'progress':null,'phase':'importing'") ",'unconfirmed':null",
              NULL));
}

TEST(a_wrong_map_is_refused_with_the_reason)
{
    static const struct {
        const char *node, *slots, *move, *reason;
    } cases[] = {
        {"", .reason = "1 to 16 nodes"},
        {"{'url':'file:///a'}", .reason = "http or https"},
        {"{'url':'http://u:p@a'}", .reason = "http or https"},
        {"{'url':'http://a','resp':'a'}", .reason = "host:port"},
        {"{'url':'http://a','resp':'a:65536'}", .reason = "host:port"},
        {"{'url':'http://a','resp':'a\\r\\n:1'}", .reason = "host:port"},
        {"{'url':'http://a','url':'http://b'}", .reason = "not valid JSON"},
        {.slots = "[0,16382,'a']", .reason = "slot 16383 has no owner"},
        {.slots = "[0,16383,'a'],[7,7,'b']", .reason = "slot 7 is listed twice"},
        {.slots = "[0,16384,'a']", .reason = "from 0 to 16383"},
        {.slots = "[-1,16383,'a']", .reason = "from 0 to 16383"},
        {.slots = "[0,16383,'c']", .reason = "not in \"groups\""},
        {.move = MOVE("2,1", "'phase':'copying'"), .reason = "[first, last]"},
        {.move = MOVE("1,2", "'phase':'none'"), .reason = "\"phase\" must be"},
        {.move = MOVE("1,2", "'phase':'copying','colour':1"), .reason = "may have"},
        {.move = MOVE("1,2", "'phase':'importing','above':4503599627370496"), .reason = "2^52"},
        {.move = MOVE("8,9", "'phase':'frozen'"), .reason = "slot 9 cannot belong to group b"},
        {.move = MOVE("8,9", "'phase':'importing'"), .reason = "slot 9 cannot belong to group b"},
        {.move = MOVE("8,9", "'phase':'given'"), .reason = "slot 8 cannot belong to group a"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct varve_error error = {0};
        ck_status(parse(cases[i].node, cases[i].slots, cases[i].move, &error), VARVE_INVALID);
        ck_assert_msg(strstr(error.text, cases[i].reason) != NULL, "%zu: %s", i, error.text);
    }
}

int main(void)
{
    return suite_run(NULL, NULL);
}

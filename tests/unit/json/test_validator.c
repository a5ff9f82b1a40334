/* Reads members without building a tree, and compares the result with jansson's. */
#include "json/validator.h"

#include "support.h"

static enum varve_status read_text(struct varve_slice text, bool is_operation,
                                   struct json_members *ret_members)
{
    struct validator reader = {.body = text};
    *ret_members = (struct json_members){0};
    enum varve_status status = validator_read_members(&reader, text, "", is_operation, ret_members);
    if (status == VARVE_OK)
        status = reader.status;
    body_refusal_deinit(&reader.refusal);
    return status;
}

TEST(common_forms)
{
    static const char put[] = " {\"op\" : \"put\",\t\"key\":\"a/b\",\r\n\"value\":\"aGk=\","
                              "\"encoding\":\"base64\",\"ttl\":315360000} \n";
    struct json_members members;
    ck_ok(read_text(varve_slice_str(put), true, &members));
    ck_assert(json_member_is(&members.op, "put"));
    ck_assert(json_member_is(&members.key, "a/b"));
    ck_assert(json_member_is(&members.value, "aGk="));
    ck_assert(json_member_is(&members.encoding, "base64"));
    ck_assert_int_eq(members.ttl.kind, JSON_MEMBER_INTEGER);
    ck_assert_int_eq(members.ttl.number, 315360000);
    ck_assert(!json_member_is_given(&members.key64));

    static const char check[] = "{\"op\":\"check\",\"key64\":\"\",\"revision\":999999999999999999}";
    ck_ok(read_text(varve_slice_str(check), true, &members));
    ck_assert(json_member_is(&members.key64, ""));
    ck_assert_int_eq(members.revision.number, 999999999999999999);
    ck_assert(json_member_is(&members.op, "check"));
    ck_assert(!json_member_is_given(&members.value));
}

TEST(put_body_rejects_members_of_operations)
{
    struct json_members members;
    ck_ok(read_text(L("{\"value\":\"\",\"ttl\":0}"), false, &members));
    ck_status(read_text(L("{\"value\":\"\",\"op\":\"put\"}"), false, &members), VARVE_INVALID);
    ck_status(read_text(L("{\"value\":\"\",\"revision\":1}"), false, &members), VARVE_INVALID);
}

static void ck_member(const struct json_member *member, const json_t *value)
{
    ck_assert(json_member_is_given(member));
    ck_assert_int_eq(member->kind == JSON_MEMBER_STRING, json_is_string(value));
    ck_assert_int_eq(member->kind == JSON_MEMBER_INTEGER, json_is_integer(value));
    if (json_is_integer(value))
        ck_assert_int_eq(member->number, json_integer_value(value));
    if (json_is_string(value))
        ck_bytes(member->text, tree_slice(value));
}

/* Fails the test unless our reader agrees with jansson about `text`, apart from NUL bytes and
 * unknown members. Returns true if our reader accepts the text as an object. */
static bool agrees(struct varve_slice text)
{
    struct json_members members;
    struct varve_slice copy = {0};
    uint8_t *memory = exact_copy(text, &copy);
    enum varve_status status = read_text(copy, true, &members);
    json_t *tree = json_loadb((const char *)copy.data, copy.size,
                              JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY, NULL);
    const char *name;
    json_t *value;
    bool is_known = true;
    json_object_foreach(tree, name, value)
    {
        struct json_member *member = json_members_find(&members, varve_slice_str(name), true);
        is_known = is_known && member != NULL;
        if (member != NULL)
            ck_member(member, value);
    }
    /* Our reader must reject NUL bytes even where jansson ignores them. */
    bool has_nul = copy.size > 0 && memchr(copy.data, 0, copy.size) != NULL;
    enum varve_status expected = tree == NULL            ? VARVE_INVALID
                                 : !json_is_object(tree) ? VARVE_END
                                 : has_nul || !is_known  ? VARVE_INVALID
                                                         : VARVE_OK;
    ck_assert_msg(status == expected, "%.*s: %s", (int)text.size, (const char *)text.data,
                  varve_status_text(status));
    json_members_deinit(&members);
    json_decref(tree);
    free(memory);
    return status == VARVE_OK;
}

TEST(forms_of_values)
{
    static const struct varve_slice texts[] = {
#define T(literal) {(const uint8_t *)(literal), sizeof(literal) - 1}
        T(""),
        T(" "),
        T("{"),
        T("{}"),
        T("[]"),
        T("\"value\""),
        T("{\"value\""),
        T("{\"value\":"),
        T("{\"value\":\""),
        T("{\"value\":\"a\""),
        T("{\"value\":\"a\","),
        T("{\"value\":\"a\",}"),
        T("{\"value\":\"a\"}x"),
        T("{\"value\":\"a\"}{}"),
        T("{\"value\" \"a\"}"),
        T("{value:\"a\"}"),
        T("{\"value\":\"a\" \"ttl\":1}"),
        T("{\"value\":\"a\",\"value\":\"a\"}"),
        T("{\"other\":\"a\"}"),
        T("{\"value\":\"\\u0061\"}"),
        T("{\"valu\\u0065\":\"a\"}"),
        T("{\"value\":\"a\\\"\"}"),
        T("{\"value\":\"\xc3\xa4\"}"),
        T("{\"value\":\"\xff\"}"),
        T("{\"value\":\"\0\"}"),
        T("{\"value\":\"\n\"}"),
        T("{\"value\":\"\x1f\"}"),
        T("{\"value\":null}"),
        T("{\"value\":true}"),
        T("{\"value\":[]}"),
        T("{\"value\":{}}"),
        T("{\"value\":[1\0]}"),
        T("{\"ttl\":-1}"),
        T("{\"ttl\":+1}"),
        T("{\"ttl\":01}"),
        T("{\"ttl\":00}"),
        T("{\"ttl\":1.0}"),
        T("{\"ttl\":1e3}"),
        T("{\"ttl\":.5}"),
        T("{\"ttl\":1000000000000000000}"),
#undef T
    };
    for (size_t i = 0; i < COUNT_OF(texts); i++)
        (void)agrees(texts[i]);
}

/* Replaces each byte of an operation with every possible value, and also deletes each byte. */
TEST(agrees_with_jansson)
{
    static const char good[] = "{\"op\":\"put\",\"key\":\"k~\x7f\",\"value\":\"aGk=\", \"ttl\":10}";
    size_t taken = 0;
    for (size_t at = 0; at < sizeof good - 1; at++) {
        char text[sizeof good];
        for (int byte = 0; byte < 256; byte++) {
            memcpy(text, good, sizeof good);
            text[at] = (char)byte;
            taken += agrees(varve_slice_of(text, sizeof good - 1));
        }
        memcpy(text, good, at);
        memcpy(text + at, good + at + 1, sizeof good - 1 - at);
        taken += agrees(varve_slice_of(text, sizeof good - 2));
    }
    ck_assert_uint_gt(taken, sizeof good);
}

/* The table of operations, and the parser of one operation. */
#include "json/batch_operation.h"

#include <stdio.h>

#include <varve/options.h>

#include "base/slice.h"
#include "json/base64.h"

static const struct operation_type types[] = {
    [VARVE_CLIENT_PUT] = {"put",
                          MEMBER_KEY | MEMBER_VALUE | MEMBER_ENCODING | MEMBER_TTL | MEMBER_EXPIRY |
                              MEMBER_MODIFIED,
                          .writes = true},
    [VARVE_CLIENT_DELETE] = {"delete", MEMBER_KEY, .writes = true},
    [VARVE_CLIENT_GET] = {"get", MEMBER_KEY | MEMBER_ENCODING, .reads = true,
                          .discloses_value = true, .result = RESULT_ITEM},
    /* Each of the next two pairs has one name in JSON, where their members tell them apart. */
    [VARVE_CLIENT_CHECK] = {"check", MEMBER_KEY | MEMBER_REVISION},
    [VARVE_CLIENT_CHECK_VALUE] = {"check", MEMBER_KEY | MEMBER_VALUE | MEMBER_ENCODING,
                                  .reads = true, .discloses_value = true},
    [VARVE_CLIENT_DELETE_RANGE] = {"delete_range", MEMBER_BOUNDS, .writes = true},
    [VARVE_CLIENT_DELETE_PREFIX] = {"delete_range", MEMBER_PREFIX, .writes = true},
    [VARVE_CLIENT_ADD] = {"add", MEMBER_KEY | MEMBER_BY | MEMBER_TTL, .reads = true, .writes = true,
                          .discloses_value = true, .result = RESULT_TEXT},
    [VARVE_CLIENT_TOUCH] = {"touch", MEMBER_KEY | MEMBER_TTL, .reads = true, .writes = true},
};

const struct operation_type *operation_type_of(enum varve_client_op_kind kind)
{
    return (size_t)kind < ARRAY_COUNT(types) ? &types[kind] : NULL;
}

struct batch_traits batch_traits_of(const struct varve_client_op *ops, size_t count)
{
    struct batch_traits traits = {0};
    for (size_t i = 0; i < count; i++) {
        const struct operation_type *type = &types[ops[i].kind];
        traits.reads |= type->reads;
        traits.writes |= type->writes;
        traits.discloses_value |= type->discloses_value;
    }
    return traits;
}

const char *deletion_check(const struct deletion *deletion)
{
    if (deletion->has_prefix && (deletion->has_start || deletion->has_end))
        return "\"prefix\" cannot be combined with \"start\" or \"end\"";
    if (deletion->has_prefix)
        return deletion->prefix.size > 0 ? NULL : "\"prefix\" must not be empty";
    if (deletion->start.size == 0 || deletion->end.size == 0)
        return "a range deletion needs \"prefix\", or \"start\" and \"end\", which must not be "
               "empty";
    if (varve_slice_compare(deletion->start, deletion->end) >= 0)
        return "\"start\" must be less than \"end\"";
    return NULL;
}

/* Parsing */

/* All members besides "op". */
static const struct {
    const char *name;
    enum operation_member is;
    const char *other_form; /* says the same in another encoding or unit */
} rules[] = {
    {"key", MEMBER_KEY, "key64"},
    {"key64", MEMBER_KEY, "key"},
    {"prefix", MEMBER_PREFIX, "prefix64"},
    {"prefix64", MEMBER_PREFIX, "prefix"},
    {"start", MEMBER_BOUNDS, "start64"},
    {"start64", MEMBER_BOUNDS, "start"},
    {"end", MEMBER_BOUNDS, "end64"},
    {"end64", MEMBER_BOUNDS, "end"},
    {"value", MEMBER_VALUE},
    {"ttl", MEMBER_TTL, "ttl_ms"},
    {"ttl_ms", MEMBER_TTL, "ttl"},
    {"by", MEMBER_BY},
    {"encoding", MEMBER_ENCODING},
    {"revision", MEMBER_REVISION},
    {"expires_at", MEMBER_EXPIRY},
    {"expires_at_ms", MEMBER_EXPIRY},
    {"modified_at_ms", MEMBER_MODIFIED},
};

/* Appends a key or bound to `decoded`, and points `*ret_key` at it. `member` is text if `is_plain`,
 * and otherwise base64url. Returns what is wrong with it, as the end of a sentence, or NULL. */
static const char *decode_key(struct validator *validator, const json_t *member, bool is_plain,
                              struct buf *decoded, struct varve_slice *ret_key)
{
    if (!json_is_string(member))
        return "is not a string";

    const size_t from = decoded->size;
    enum varve_status status;
    if (is_plain)
        status = buf_append_slice(decoded, tree_slice(member));
    else
        status = base64url_decode(tree_slice(member), decoded);
    if (status == VARVE_INVALID)
        return "is not base64url (RFC 4648 section 5)";
    if (status != VARVE_OK) {
        (void)validator_out_of_memory(validator);
        return NULL; /* the validator has stopped, and the member is not at fault */
    }

    if (decoded->size == from || decoded->size - from > VARVE_KEY_BYTES_MAX)
        return "must have 1 to 4096 bytes";
    *ret_key = varve_slice_of(decoded->data + from, decoded->size - from);
    return NULL;
}

/* Reads a key or bound that may be given as text, in the member `plain`, or as base64url, in the
 * member `encoded` whose name ends in 64. Returns whether either is present. Errors are recorded in
 * `validator`, and leave `ret_key` empty. */
static bool read_key_member(struct validator *validator, const char *parent, const char *plain_name,
                            const json_t *plain, const json_t *encoded, struct buf *decoded,
                            struct varve_slice *ret_key)
{
    const bool is_plain = plain != NULL;
    const json_t *member = is_plain ? plain : encoded;
    if (member == NULL || validator->full) /* `full`: no more errors can be recorded */
        return member != NULL;

    if (json_is_string(plain) && text_has_nul(tree_slice(plain))) {
        validator_report(validator, parent, plain_name,
                         "\"%s\" must not contain NUL; use \"%s64\", in base64url", plain_name,
                         plain_name);
        return true;
    }

    const char *wrong = "cannot be combined with its base64url form";
    if (plain == NULL || encoded == NULL)
        wrong = decode_key(validator, member, is_plain, decoded, ret_key);
    if (wrong != NULL) {
        char name[sizeof "prefix64"];
        snprintf(name, sizeof name, "%s%s", plain_name, is_plain ? "" : "64");
        validator_report(validator, parent, name, "\"%s\" %s", name, wrong);
    }
    return true;
}

static void read_key(struct validator *validator, const char *parent, const json_t *object,
                     struct buf *decoded, struct varve_slice *ret_key)
{
    const json_t *key = json_object_get(object, "key"), *key64 = json_object_get(object, "key64");
    if ((key == NULL) == (key64 == NULL))
        validator_report(validator, parent, NULL, "exactly one of \"key\" and \"key64\" is needed");
    else
        (void)read_key_member(validator, parent, "key", key, key64, decoded, ret_key);
}

/* Reads the prefix or the bounds of a range deletion into `op`, and sets its kind accordingly.
 * Errors are recorded in `validator`. */
static void read_range(struct validator *validator, const char *parent, const json_t *object,
                       struct buf *decoded, struct varve_client_op *op)
{
    struct deletion keys = {0};
    keys.has_prefix =
        read_key_member(validator, parent, "prefix", json_object_get(object, "prefix"),
                        json_object_get(object, "prefix64"), decoded, &keys.prefix);
    keys.has_start = read_key_member(validator, parent, "start", json_object_get(object, "start"),
                                     json_object_get(object, "start64"), decoded, &keys.start);
    keys.has_end = read_key_member(validator, parent, "end", json_object_get(object, "end"),
                                   json_object_get(object, "end64"), decoded, &keys.end);

    const char *wrong = deletion_check(&keys);
    if (wrong != NULL && !validator->full)
        validator_report(validator, parent, NULL, "%s", wrong);

    op->kind = keys.has_prefix ? VARVE_CLIENT_DELETE_PREFIX : VARVE_CLIENT_DELETE_RANGE;
    op->key = keys.has_prefix ? keys.prefix : keys.start;
    op->end = keys.end;
}

static void report_unknown_op(struct validator *validator, const char *parent)
{
    char names[VALIDATION_DETAIL_BYTES] = "";
    for (size_t kind = 0; kind < ARRAY_COUNT(types); kind++) {
        const size_t used = strlen(names);
        /* These two kinds share their names with others. */
        if (kind != VARVE_CLIENT_DELETE_PREFIX && kind != VARVE_CLIENT_CHECK_VALUE)
            snprintf(names + used, sizeof names - used, "%s\"%s\"", used > 0 ? ", " : "",
                     types[kind].name);
    }
    validator_report(validator, parent, "op", "\"op\" must be one of %s", names);
}

/* Finds the first kind of operation that has the name in `op`, the member "op". Returns false, and
 * records an error, if that member is missing or unknown. */
static bool read_kind(struct validator *validator, const char *parent, const json_t *op,
                      enum varve_client_op_kind *ret_kind)
{
    for (size_t kind = 0; kind < ARRAY_COUNT(types); kind++) {
        if (tree_is_text(op, types[kind].name)) {
            *ret_kind = (enum varve_client_op_kind)kind;
            return true;
        }
    }

    if (op != NULL)
        report_unknown_op(validator, parent);
    else
        validator_report(validator, parent, NULL, "the field \"op\" is missing");
    return false;
}

static void read_revision(struct validator *validator, const char *parent, const json_t *revision,
                          uint64_t *ret_revision)
{
    if (revision == NULL)
        validator_report(validator, parent, NULL, "a check needs \"revision\" or \"value\"");
    else if (!json_is_integer(revision) || json_integer_value(revision) < 0)
        validator_report(
            validator, parent, "revision",
            "\"revision\" must be a non-negative integer; 0 means that the key is absent");
    else
        *ret_revision = (uint64_t)json_integer_value(revision);
}

static void read_amount(struct validator *validator, const char *parent, const json_t *by,
                        int64_t *ret_amount)
{
    if (by == NULL)
        *ret_amount = 1;
    else if (json_is_integer(by))
        *ret_amount = json_integer_value(by);
    else
        validator_report(validator, parent, "by", "\"by\" must be a signed integer of 64 bits");
}

static void read_lifetime(struct validator *validator, const char *parent, const json_t *object,
                          struct varve_client_op *op)
{
    struct lifetime lifetime = {0};
    validator_read_lifetime(validator, parent, object, &lifetime);
    op->ttl_ms = lifetime.ttl_ms;
    op->attributes.expires_at_ms = lifetime.expires_at_ms;
}

/* Reports an error for each known member that `object` has, but that is not among the `allowed`
 * ones, a mask of enum operation_member. */
static void refuse_members(struct validator *validator, const char *parent, const char *op_name,
                           unsigned allowed, const json_t *object)
{
    for (size_t i = 0; i < ARRAY_COUNT(rules) && !validator->full; i++) {
        const char *name = rules[i].name;
        if ((allowed & rules[i].is) != 0 || json_object_get(object, name) == NULL)
            continue;
        if (rules[i].is == MEMBER_EXPIRY)
            validator_report(
                validator, parent, name,
                "\"%s\" is only for lines without \"op\"; use \"ttl\" or \"ttl_ms\" here", name);
        else
            validator_report(validator, parent, name, "\"%s\" is not a field of \"%s\"", name,
                             op_name);
    }
}

/* Returns which member has this name, or 0 for "op" and for unknown names. */
static unsigned member_by_name(struct varve_slice name)
{
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++) {
        if (slice_is(name, rules[i].name))
            return rules[i].is;
    }
    return 0;
}

bool operation_is_member(struct varve_slice name)
{
    return slice_is(name, "op") || member_by_name(name) != 0;
}

/* Returns whether a member is null. The tree has null in place of any "value". */
static bool is_null(const struct envelope *envelope, unsigned member, const json_t *value)
{
    return member == MEMBER_VALUE ? slice_is(envelope->value, "null") : json_is_null(value);
}

/* Returns the members that the object has, as a mask of enum operation_member, and sets
 * `*ret_has_null` if one is null. Reports an error for each name that no operation knows. The mask
 * saves a lookup for each member that is absent. */
static unsigned collect_members(struct validator *validator, const char *parent,
                                const struct envelope *envelope, bool *ret_has_null)
{
    unsigned given = 0;
    const char *name;
    json_t *value;
    json_object_foreach(envelope->tree, name, value)
    {
        if (strcmp(name, "op") == 0)
            continue;
        const unsigned member = member_by_name(varve_slice_str(name));
        if (member == 0)
            validator_report_unknown(validator, parent, name, "");
        given |= member;
        *ret_has_null |= is_null(envelope, member, value);
    }
    return given;
}

/* Returns the members of an operation for which null does not mean "absent". A variable that is not
 * set must not remove a condition, change a range, make a key permanent, or add 1. */
static unsigned members_without_null(enum varve_client_op_kind kind)
{
    unsigned members =
        MEMBER_REVISION | (types[kind].members & (MEMBER_KEY | MEMBER_VALUE | MEMBER_BY));
    if (operation_has_range(&types[kind]))
        members |= MEMBER_BOUNDS | MEMBER_PREFIX;
    return kind == VARVE_CLIENT_TOUCH ? members | MEMBER_TTL : members;
}

/* Removes the members that are null, where that means "absent" for this kind of operation. The
 * other nulls stay, and are refused later like any value of a wrong type. */
static void drop_null_members(const struct envelope *envelope, enum varve_client_op_kind kind)
{
    json_t *object = envelope->tree;
    for (size_t i = 0; i < ARRAY_COUNT(rules); i++) {
        if (!is_null(envelope, rules[i].is, json_object_get(object, rules[i].name)))
            continue;

        /* Even a required member may be null if its other form, as "key64" for "key", is given. */
        const char *other_name = rules[i].other_form;
        const json_t *other = other_name != NULL ? json_object_get(object, other_name) : NULL;
        const bool null_means_absent = (rules[i].is & members_without_null(kind)) == 0;
        if (null_means_absent || (other != NULL && !json_is_null(other)))
            json_object_del(object, rules[i].name);
    }
}

void operation_read(struct validator *validator, const char *parent, bool is_line,
                    const struct envelope *envelope, struct buf *decoded,
                    struct varve_client_op *ret_op, enum value_encoding *ret_encoding)
{
    json_t *object = envelope->tree;
    bool has_null = false;
    const unsigned given = collect_members(validator, parent, envelope, &has_null);
    if (validator->full) /* no more errors can be recorded */
        return;

    const bool is_item = is_line && json_object_get(object, "op") == NULL;
    ret_op->kind = VARVE_CLIENT_PUT;
    if (!is_item && !read_kind(validator, parent, json_object_get(object, "op"), &ret_op->kind))
        return;

    /* Two kinds have the name "check". The member "value" tells them apart. */
    if (ret_op->kind == VARVE_CLIENT_CHECK && json_object_get(object, "value") != NULL) {
        if (json_object_get(object, "revision") != NULL) {
            validator_report(validator, parent, "value",
                             "a check has \"revision\" or \"value\", but not both");
            return;
        }
        ret_op->kind = VARVE_CLIENT_CHECK_VALUE;
    }
    const struct operation_type *type = &types[ret_op->kind];
    if (has_null)
        drop_null_members(envelope, ret_op->kind);

    /* An exported item has its revision, which is ignored, and may have an expiry time, even one in
     * the past. */
    unsigned allowed = is_item ? type->members | MEMBER_REVISION : type->members & ~MEMBER_EXPIRY;
    if (operation_has_range(type)) {
        read_range(validator, parent, object, decoded, ret_op);
        allowed |= MEMBER_BOUNDS | MEMBER_PREFIX; /* read_range refuses their combination */
    } else {
        read_key(validator, parent, object, decoded, &ret_op->key);
    }
    if ((given & ~allowed) != 0)
        refuse_members(validator, parent, type->name, allowed, object);
    if (validator->full)
        return;

    if (type->members & MEMBER_VALUE)
        validator_read_value(validator, parent, envelope, decoded, &ret_op->value);
    else if (type->members & MEMBER_ENCODING)
        validator_read_encoding(validator, parent, object, ret_encoding);
    if (type->members & MEMBER_REVISION)
        read_revision(validator, parent, json_object_get(object, "revision"), &ret_op->revision);
    if (type->members & MEMBER_BY)
        read_amount(validator, parent, json_object_get(object, "by"), &ret_op->by);
    if (type->members & given & (MEMBER_TTL | MEMBER_EXPIRY))
        read_lifetime(validator, parent, object, ret_op);
    if (type->members & given & MEMBER_MODIFIED)
        ret_op->attributes.modified_at_ms =
            validator_read_time(validator, parent, "modified_at_ms", object,
                                VARVE_MODIFIED_AT_MS_MAX, "unix milliseconds");
}

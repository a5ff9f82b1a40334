/*
 * Fuzz target: all that is read from a bucket. The first byte chooses the parser. Contents are also
 * packed here, because mutations would rarely pass the checksum around them.
 */
#include <string.h>

#include "base/slice.h"
#include "fuzz.h"
#include "must.h"
#include "offsite/storage/object_format.h"
#include "offsite/storage/s3.h"

enum parser { LISTING, PACKED, BASE, CHANGES, PARSER_COUNT };

#define CHANGES_NAME "5f0c3a90b7d1e246/changes/0000000000000040-0000000000000045-1772373912345.zst"
#define FIRST_REVISION 41u /* that an object of this name may have */
#define LAST_REVISION 45u
#define DIGEST "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824"
#define ENTRY(name)                                                                                \
    "<Contents><Key>shop/" name "</Key><LastModified>2026-03-01T14:05:12.345Z</LastModified>"      \
    "<Size>4711</Size></Contents>"

static const char *const listing[] = {
    "<ListBucketResult><IsTruncated>true</IsTruncated>",
    "<NextContinuationToken>a&amp;=</NextContinuationToken>",
    ENTRY(CHANGES_NAME),
    ENTRY("5f0c3a90b7d1e246/base/0000000000000042-1772373912345.zst"),
    ENTRY("files/" DIGEST),
    ENTRY("tmp/0123456789abcdef"),
    ENTRY("a+key%01of%2Fanother%00program%"),
    ENTRY(OBJECT_MARK_NAME),
    "</ListBucketResult>"};

static const char changes[] =
    "{\"op\":\"put\",\"key\":\"a\",\"value\":\"QWRh\",\"encoding\":\"base64\",\"revision\":41,"
    "\"modified_at_ms\":7,\"expires_at\":9,\"time_ms\":7,\"more\":true}\n"
    "{\"op\":\"delete\",\"key64\":\"_w\",\"revision\":41,\"time_ms\":7}\n"
    "{\"op\":\"delete_range\",\"start\":\"a\",\"end64\":\"_w\",\"revision\":45,\"time_ms\":8}\n";

static void base_seed(struct buf *out)
{
    static const struct backup_file files[] = {{FILE_TABLE, .id = 3, .bytes = 4711, .crc = 1},
                                               {FILE_MANIFEST, .id = 7, .bytes = 212, .crc = 2},
                                               {FILE_CURRENT, .bytes = 41, .crc = 3}};
    struct base base = {.list.revision = 42};
    for (size_t i = 0; i < ARRAY_COUNT(files); i++) {
        must_ok(backup_list_add(&base.list, &files[i]));
        must_ok(buf_append_format(&base.digests, DIGEST "\n"));
    }
    must_ok(base_encode(&base, out));
    base_deinit(&base);
}

/* There is one seed for each parser. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    struct buf packed = {0};
    if (which >= PARSER_COUNT)
        return false;
    must_ok(buf_append_byte(out, (uint8_t)which));

    for (size_t i = 0; which == LISTING && i < ARRAY_COUNT(listing); i++)
        must_ok(buf_append_slice(out, varve_slice_str(listing[i])));
    if (which == PACKED) {
        must_ok(object_pack(CHANGES_NAME, varve_slice_str(changes), &packed));
        must_ok(buf_append_slice(out, buf_slice(&packed)));
        buf_deinit(&packed);
    }
    if (which == BASE)
        base_seed(out);
    if (which == CHANGES)
        must_ok(buf_append_slice(out, varve_slice_str(changes)));
    return true;
}

/* No accepted name leaves a folder, and each has one spelling. */
static enum varve_status entry_check(void *context, const struct s3_entry *entry)
{
    const char *name = entry->name;
    struct object object;
    if (object_name_parse(name, &object)) {
        must(strcmp(object.name, name) == 0 && object.since <= object.last);
        must(object.kind == OBJECT_MARK || (name[0] != '/' && strstr(name, "..") == NULL));
    }
    return VARVE_OK;
}

/* Accepted changes are in order, and within the revisions that the object's name gives. */
static enum varve_status change_check(void *context, const struct varve_client_change *change)
{
    uint64_t *revision = context;
    must(change->item.revision >= *revision && change->item.revision <= LAST_REVISION);
    must(change->kind == VARVE_CLIENT_CHANGE_DELETE_RANGE || change->item.key.size > 0);
    *revision = change->item.revision;
    return VARVE_OK;
}

static enum varve_status changes_parse(struct varve_slice packed)
{
    struct object object;
    uint64_t revision = FIRST_REVISION;
    must(object_name_parse(CHANGES_NAME, &object));
    return changes_decode(&object, packed, change_check, &revision);
}

static enum varve_status listing_parse(struct varve_slice xml)
{
    struct buf token = {0};
    const enum varve_status status = s3_page_decode(xml, "shop/", entry_check, NULL, &token);
    buf_deinit(&token);
    return status;
}

static enum varve_status base_parse(struct varve_slice packed)
{
    struct base base = {0};
    const enum varve_status status = base_decode(CHANGES_NAME, packed, &base);
    for (size_t i = 0; status == VARVE_OK && i < base.list.count; i++) {
        char name[OBJECT_NAME_BYTES];
        struct object object;
        must(object_name_parse(base_file_name(&base, i, name), &object) &&
             object.kind == OBJECT_FILE);
    }
    base_deinit(&base);
    return status;
}

static enum varve_status parse(enum parser parser, struct varve_slice input)
{
    if (parser == LISTING)
        return listing_parse(input);

    struct buf packed = {0};
    must_ok(parser == PACKED ? buf_assign(&packed, input)
                             : object_pack(CHANGES_NAME, input, &packed));
    enum varve_status status = object_check(CHANGES_NAME, buf_slice(&packed));
    if (status == VARVE_OK)
        status = (parser == BASE ? base_parse : changes_parse)(buf_slice(&packed));
    buf_deinit(&packed);
    return status;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct buf seeds[PARSER_COUNT];
    if (size == 0)
        return 0;
    const enum parser parser = data[0] % PARSER_COUNT;
    const struct varve_slice input = varve_slice_of(data, size);
    if (seeds[parser].size == 0)
        must(fuzz_seed(parser, &seeds[parser]));

    const enum varve_status status = parse(parser, slice_skip(input, 1));

    /* The seeds must be valid, or mutations of them would reach little. */
    if (varve_slice_compare(input, buf_slice(&seeds[parser])) == 0)
        must_ok(status);
    must(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_UNSUPPORTED ||
         status == VARVE_NO_MEMORY);
    return 0;
}

/*
 * A name is parsed leniently, written again and compared. So it has one spelling, and since its
 * numbers have a fixed width, names sort by their revisions.
 */
#include "offsite/storage/object_format.h"

#include <assert.h>
#include <gnutls/crypto.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <zstd.h>
#include <zstd_errors.h>

#include <varve/options.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/decimal.h"
#include "base/text/hex.h"
#include "client/items/line_splitter.h"
#include "engine/core/revision_bump.h"
#include "json/jansson_tree.h"
#include "json/scanner.h"

#define DIGEST_LINE_BYTES (DIGEST_DIGITS + 1)
#define LABEL_FOLDER "/group/"
#define PART_BYTES ((size_t)128 << 10) /* decompressed at a time */
#define LINE_BYTES_MIN 8u              /* the checksum of a base, the shortest line, has 15 */
/* A writer takes at most 8 MiB of file names from the server, which make less than half of this. */
#define BASE_BYTES_MAX ((size_t)64 << 20)

void object_name_write(struct object *object)
{
    if (object->kind == OBJECT_BASE)
        snprintf(object->name, sizeof object->name,
                 HISTORY_FORMAT "/base/%016" PRIu64 "-%013" PRIu64 ".zst", object->history,
                 object->last, object->time_ms);
    else if (object->kind == OBJECT_FORK || object->kind == OBJECT_IDLE)
        snprintf(object->name, sizeof object->name, HISTORY_FORMAT "/%s/%016" PRIu64 "-%013" PRIu64,
                 object->history, object->kind == OBJECT_FORK ? "fork" : "idle", object->last,
                 object->time_ms);
    else if (object->kind == OBJECT_CLOCK)
        snprintf(object->name, sizeof object->name,
                 HISTORY_FORMAT "/clock/%013" PRIu64 "-%013" PRIu64 "-%013" PRIu64, object->history,
                 object->time_ms, object->clock.store_ms, object->clock.wall_ms);
    else /* OBJECT_CHANGES */
        snprintf(object->name, sizeof object->name,
                 HISTORY_FORMAT "/changes/%016" PRIu64 "-%016" PRIu64 "-%013" PRIu64 ".zst",
                 object->history, object->since, object->last, object->time_ms);
}

void object_label_write(uint64_t history, const char *group, char ret_name[OBJECT_NAME_BYTES])
{
    snprintf(ret_name, OBJECT_NAME_BYTES, HISTORY_FORMAT LABEL_FOLDER "%s", history, group);
}

const char *object_label_group(const struct object *label)
{
    return label->name + HEX_DIGITS_ALL + strlen(LABEL_FOLDER);
}

/* Parses the name HISTORY/group/NAME. Returns false if it is another. */
static bool label_name_parse(const char *name, struct object *object)
{
    char group[SLOT_NAME_BYTES];
    if (sscanf(name, "%16" SCNx64 LABEL_FOLDER "%32s", &object->history, group) != 2 ||
        !slot_name_is_valid(varve_slice_str(group)))
        return false;
    object->kind = OBJECT_LABEL;
    object_label_write(object->history, group, object->name);
    return strcmp(object->name, name) == 0 && object->history != 0;
}

static bool is_hex(const uint8_t *text, size_t size)
{
    for (size_t i = 0; i < size; i++)
        if (hex_digit_value(text[i]) < 0)
            return false;
    return true;
}

/* Whether `name` consists of `prefix` and this many hexadecimal digits. */
static bool name_is(const char *name, const char *prefix, size_t digits)
{
    const size_t size = strlen(prefix);
    return strlen(name) == size + digits && strncmp(name, prefix, size) == 0 &&
           is_hex((const uint8_t *)name + size, digits);
}

/* Parses the name of an object in a history's folder: HISTORY/changes/SINCE-LAST-TIME,
 * HISTORY/clock/ORDER-STORE-WALL, or HISTORY/KIND/REVISION-TIME. Returns false if it is none of
 * them, or its numbers are out of range. */
static bool history_object_name_parse(const char *name, struct object *object)
{
    if (sscanf(name, "%16" SCNx64 "/base/%16" SCNu64 "-%15" SCNu64, &object->history, &object->last,
               &object->time_ms) == 3)
        object->kind = OBJECT_BASE;
    else if (sscanf(name, "%16" SCNx64 "/changes/%16" SCNu64 "-%16" SCNu64 "-%15" SCNu64,
                    &object->history, &object->since, &object->last, &object->time_ms) == 4)
        object->kind = OBJECT_CHANGES;
    else if (sscanf(name, "%16" SCNx64 "/clock/%13" SCNu64 "-%13" SCNu64 "-%13" SCNu64,
                    &object->history, &object->time_ms, &object->clock.store_ms,
                    &object->clock.wall_ms) == 4)
        object->kind = OBJECT_CLOCK;
    else if (sscanf(name, "%16" SCNx64 "/fork/%16" SCNu64 "-%15" SCNu64, &object->history,
                    &object->last, &object->time_ms) == 3)
        object->kind = OBJECT_FORK;
    else if (sscanf(name, "%16" SCNx64 "/idle/%16" SCNu64 "-%15" SCNu64, &object->history,
                    &object->last, &object->time_ms) == 3)
        object->kind = OBJECT_IDLE;
    else
        return false;
    if (object->kind != OBJECT_CHANGES) /* the others have only one revision */
        object->since = object->last;

    /* sscanf is lenient, so accept only the exact spelling that varve would write. */
    object_name_write(object);
    return strcmp(object->name, name) == 0 && object->history != 0 &&
           object->since <= object->last && object->last < REVISION_BUMP_LIMIT;
}

bool object_name_parse(const char *name, struct object *ret_object)
{
    *ret_object = (struct object){0};
    if (slice_begins(varve_slice_str(name), varve_slice_str(OBJECT_MARK_PREFIX)))
        ret_object->kind = OBJECT_MARK;
    else if (name_is(name, OBJECT_FILE_PREFIX, DIGEST_DIGITS))
        ret_object->kind = OBJECT_FILE;
    else if (name_is(name, OBJECT_TEMPORARY_PREFIX, HEX_DIGITS_ALL))
        ret_object->kind = OBJECT_TEMPORARY;
    else
        return label_name_parse(name, ret_object) || history_object_name_parse(name, ret_object);

    return snprintf(ret_object->name, sizeof ret_object->name, "%s", name) < (int)OBJECT_NAME_BYTES;
}

bool object_folder_is_reserved(const char *name)
{
    return strcmp(name, "files") == 0 || strcmp(name, "tmp") == 0 ||
           name_is(name, "", HEX_DIGITS_ALL);
}

enum varve_status object_digest(struct varve_slice bytes, char ret_digits[DIGEST_DIGITS + 1],
                                struct varve_error *ret_error)
{
    uint8_t digest[DIGEST_DIGITS / 2];
    if (gnutls_hash_fast(GNUTLS_DIG_SHA256, bytes.data, bytes.size, digest) != 0)
        return error_set(ret_error, VARVE_UNSUPPORTED, "this system does not allow SHA-256");
    hex_encode(digest, sizeof digest, ret_digits);
    return VARVE_OK;
}

/* Replaces the content of `out` by `plain` as one zstd frame with a checksum. */
static enum varve_status compress(struct varve_slice plain, struct buf *out)
{
    buf_clear(out);
    RETURN_UNLESS_OK(buf_reserve(out, ZSTD_compressBound(plain.size)));
    ZSTD_CCtx *zstd = ZSTD_createCCtx();
    if (zstd == NULL)
        return status_raise(VARVE_NO_MEMORY);

    size_t size = ZSTD_CCtx_setParameter(zstd, ZSTD_c_checksumFlag, 1);
    if (!ZSTD_isError(size))
        size = ZSTD_compress2(zstd, out->data, out->capacity, plain.data, plain.size);
    ZSTD_freeCCtx(zstd);
    if (ZSTD_isError(size)) /* the output has room, so only an allocation can have failed */
        return status_raise(VARVE_NO_MEMORY);
    out->size = size;
    return VARVE_OK;
}

/* Appends the first line of a packed object: {"object":NAME}. */
static enum varve_status append_name_line(const char *name, struct buf *out)
{
    RETURN_UNLESS_OK(tree_write(json_pack("{s:o}", "object", tree_text(name)), out));
    return buf_append_byte(out, '\n');
}

enum varve_status object_pack(const char *name, struct varve_slice content, struct buf *out)
{
    struct buf plain = {0};
    enum varve_status status = append_name_line(name, &plain);
    if (ZSTD_compressBound(plain.size + content.size) > OBJECT_BYTES_MAX)
        status = status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = buf_append_slice(&plain, content);
    if (status == VARVE_OK)
        status = compress(buf_slice(&plain), out);
    buf_deinit(&plain);
    return status;
}

/* Decompresses one frame into `out`, part after part, and passes all but `first_line` to `each`. */
static enum varve_status frame_read(ZSTD_DCtx *zstd, ZSTD_inBuffer in, ZSTD_outBuffer out,
                                    struct varve_slice first_line, http_part_fn each, void *context)
{
    for (size_t left = 1; left != 0; out.pos = 0) {
        left = ZSTD_decompressStream(zstd, &out, &in);
        if (ZSTD_getErrorCode(left) == ZSTD_error_memory_allocation)
            return status_raise(VARVE_NO_MEMORY);

        const struct varve_slice part = varve_slice_of(out.dst, out.pos);
        const bool is_truncated = left != 0 && out.pos < out.size;
        if (ZSTD_isError(left) || is_truncated || !slice_begins(part, first_line))
            return status_raise(VARVE_CORRUPT);
        RETURN_UNLESS_OK(each(context, slice_skip(part, first_line.size)));
        first_line.size = 0;
    }
    return in.pos == in.size ? VARVE_OK : status_raise(VARVE_CORRUPT);
}

/* Passes the content of the object `name` to `each` in parts, and returns the first status that is
 * not VARVE_OK. The checksum comes last, so `each` may get altered bytes. */
static enum varve_status unpack(const char *name, struct varve_slice packed, http_part_fn each,
                                void *context)
{
    /* zstd reports an invalid frame, and one without a size, as sizes near the maximum. */
    if (object_unpacked_bytes(packed) > OBJECT_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);

    /* Our frames have a window of 2 MiB, but the format allows one as large as the content. */
    const int window_log_max = ZSTD_dParam_getBounds(ZSTD_d_windowLogMax).upperBound;
    struct buf first_line = {0};
    ZSTD_DCtx *zstd = ZSTD_createDCtx();
    const ZSTD_outBuffer out = {.dst = malloc(PART_BYTES), .size = PART_BYTES};
    enum varve_status status = append_name_line(name, &first_line);
    if (zstd == NULL || out.dst == NULL ||
        ZSTD_isError(ZSTD_DCtx_setParameter(zstd, ZSTD_d_windowLogMax, window_log_max)))
        status = status_raise(VARVE_NO_MEMORY);
    if (status == VARVE_OK)
        status = frame_read(zstd, (ZSTD_inBuffer){.src = packed.data, .size = packed.size}, out,
                            buf_slice(&first_line), each, context);
    free(out.dst);
    ZSTD_freeDCtx(zstd);
    buf_deinit(&first_line);
    return status;
}

uint64_t object_unpacked_bytes(struct varve_slice packed)
{
    return ZSTD_getFrameContentSize(packed.data, packed.size);
}

/* The callback of object_check. `context` is the size_gauge of the current line. */
static enum varve_status line_sizes_check(void *context, struct varve_slice part)
{
    struct size_gauge *line = context;
    for (;;) {
        const uint8_t *feed = memchr(part.data, '\n', part.size);
        const size_t size = feed != NULL ? (size_t)(feed - part.data) : part.size;
        size_gauge_add(line, varve_slice_of(part.data, size));
        if (size_gauge_bytes(line) > VARVE_VALUE_BYTES_MAX ||
            (feed != NULL && line->text_bytes < LINE_BYTES_MIN))
            return status_raise(VARVE_CORRUPT);
        if (feed == NULL)
            return VARVE_OK;
        *line = (struct size_gauge){0};
        part = slice_skip(part, size + 1);
    }
}

enum varve_status object_check(const char *name, struct varve_slice packed)
{
    return unpack(name, packed, line_sizes_check, &(struct size_gauge){0});
}

void base_deinit(struct base *base)
{
    backup_list_deinit(&base->list);
    buf_deinit(&base->digests);
}

enum varve_status base_encode(const struct base *base, struct buf *out)
{
    RETURN_UNLESS_OK(buf_append_slice(out, buf_slice(&base->digests)));
    return backup_list_encode(&base->list, out);
}

/* Parses the content of a base. */
static enum varve_status base_parse(struct varve_slice content, struct base *base)
{
    /* The content is one line with a digest for each file, and then the list of the files. */
    size_t size = 0;
    while (content.size - size >= DIGEST_LINE_BYTES && is_hex(content.data + size, DIGEST_DIGITS) &&
           content.data[size + DIGEST_DIGITS] == '\n')
        size += DIGEST_LINE_BYTES;
    if (size == 0)
        return status_raise(VARVE_CORRUPT);

    RETURN_UNLESS_OK(backup_list_decode(slice_skip(content, size), &base->list));
    if (size != base->list.count * DIGEST_LINE_BYTES)
        return status_raise(VARVE_CORRUPT);
    return buf_append(&base->digests, content.data, size);
}

static enum varve_status part_append(void *context, struct varve_slice part)
{
    return buf_append_slice(context, part);
}

enum varve_status base_decode(const char *name, struct varve_slice packed, struct base *base)
{
    if (object_unpacked_bytes(packed) > BASE_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    struct buf content = {0};
    enum varve_status status = unpack(name, packed, part_append, &content);
    if (status == VARVE_OK)
        status = base_parse(buf_slice(&content), base);
    buf_deinit(&content);
    return status;
}

const char *base_file_name(const struct base *base, size_t index, char ret_name[OBJECT_NAME_BYTES])
{
    assert((index + 1) * DIGEST_LINE_BYTES <= base->digests.size);
    snprintf(ret_name, OBJECT_NAME_BYTES, OBJECT_FILE_PREFIX "%.*s", (int)DIGEST_DIGITS,
             (const char *)base->digests.data + index * DIGEST_LINE_BYTES);
    return ret_name;
}

struct changes_reader {
    const struct object *object;
    varve_client_change_fn each;
    void *context;
    struct item_reader items;
    uint64_t revision; /* of the previous line */
    bool in_commit;    /* that line has announced more */
};

/* True if `change` may be the next line of the object: it is a put with a value, a delete, a
 * range deletion or a handover, and its time and revision fit the object's name and the line before
 * it. */
static bool is_valid_next_change(const struct changes_reader *reader,
                                 const struct varve_client_change *change)
{
    const uint64_t revision = change->item.revision;
    const bool is_put = change->kind == VARVE_CLIENT_CHANGE_PUT;
    if (!is_put && change->kind != VARVE_CLIENT_CHANGE_DELETE &&
        change->kind != VARVE_CLIENT_CHANGE_DELETE_RANGE && change->kind != CHANGE_HANDOVER)
        return false;
    if (change->time_ms == 0 || change->time_ms > reader->object->time_ms ||
        (is_put && change->item.value.data == NULL))
        return false;
    if (reader->in_commit)
        return revision == reader->revision;
    return revision > reader->revision && revision <= reader->object->last;
}

/* Parses and validates one line of an object of changes, and passes it to the reader's callback. */
static enum varve_status line_decode(void *context, struct varve_slice line)
{
    struct changes_reader *reader = context;
    struct varve_client_change change = {0};
    const enum varve_status status = item_read_change(&reader->items, line, &change);
    if (status == VARVE_INVALID || (status == VARVE_OK && !is_valid_next_change(reader, &change)))
        return status_raise(VARVE_CORRUPT);
    if (status != VARVE_OK)
        return status;

    reader->revision = change.item.revision;
    reader->in_commit = change.more;
    return reader->each(reader->context, &change);
}

enum varve_status changes_decode(const struct object *object, struct varve_slice packed,
                                 varve_client_change_fn each, void *context)
{
    struct changes_reader reader = {
        .object = object, .each = each, .context = context, .revision = object->since};
    if (object->since ==
        object->last) /* it begins a recovery window, and may have that revision's commit */
        reader.revision = left_of(object->since, 1);

    struct request_lines lines = {.each = line_decode, .context = &reader};
    const enum varve_status status = unpack(object->name, packed, request_split_lines, &lines);
    const bool ends_inside_line = lines.rest.size > 0;
    buf_deinit(&lines.rest);
    item_reader_deinit(&reader.items);

    /* The object must not end within a line, or within a commit. */
    if (status == VARVE_OK && (ends_inside_line || reader.in_commit))
        return status_raise(VARVE_CORRUPT);
    return status;
}

enum varve_status change_read_map(const struct varve_client_change *handover,
                                  struct slot_map *ret_map)
{
    return slot_map_parse(scanner_find_member(handover->json, "map"), ret_map, NULL);
}

void change_read_group(const struct varve_client_change *change, char ret_group[SLOT_NAME_BYTES])
{
    const struct varve_slice name =
        scanner_string_content(scanner_find_member(change->json, "group"));
    ret_group[0] = '\0';
    if (slot_name_is_valid(name))
        *slice_copy((uint8_t *)ret_group, name) = '\0';
}

static bool time_read(struct varve_slice json, const char *name, uint64_t *ret_ms)
{
    int64_t time_ms = 0;
    const bool is_number = digits_read_signed(scanner_find_member(json, name), &time_ms);
    *ret_ms = (uint64_t)time_ms;
    return is_number && time_ms >= 0;
}

struct clock_reading change_read_clock(const struct varve_client_change *change)
{
    struct clock_reading reading;
    if (time_read(change->json, "store_time_ms", &reading.store_ms) &&
        time_read(change->json, "wall_time_ms", &reading.wall_ms))
        return reading;
    return (struct clock_reading){0};
}

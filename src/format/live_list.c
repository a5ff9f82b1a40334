/* The magic contains the version. A list of an unknown version counts as damaged. */
#include "format/live_list.h"

#include "base/coding.h"
#include "base/crc32c.h"
#include "format/old_formats.h"
#include "format/range_tombstone.h"

#define MAGIC "varvelv2"
#define MAGIC_BYTES 8u
#define CRC_BYTES 4u
enum live_list_offset {
    NEXT_FILE_ID = 8,
    FIRST_LIVE_SEGMENT = 16,
    LAST_SEQUENCE = 24,
    HEADER_END = 32
};

enum varve_status live_list_encode(const struct live_list *list, struct buf *out)
{
    uint8_t header[HEADER_END] = MAGIC;
    fixed64_encode(header + NEXT_FILE_ID, list->next_file_id);
    fixed64_encode(header + FIRST_LIVE_SEGMENT, list->first_live_segment);
    fixed64_encode(header + LAST_SEQUENCE, list->last_sequence);
    RETURN_UNLESS_OK(buf_assign(out, varve_slice_of(header, sizeof header)));
    RETURN_UNLESS_OK(buf_append_fixed64(out, list->tables.size / sizeof(uint64_t)));
    RETURN_UNLESS_OK(buf_append_slice(out, list->tables));
    RETURN_UNLESS_OK(buf_append_slice(out, list->ranges));
    return buf_append_fixed32(out, crc32c_mask(crc32c_extend(0, out->data, out->size)));
}

/* Splits what follows the header into table ids and range tombstones. Returns false if either part
 * is malformed. */
static bool body_take(struct varve_slice body, struct live_list *list)
{
    struct range_tombstone tombstone;
    uint64_t count = 0;
    if (!slice_take_fixed64(&body, &count) || count > body.size / sizeof(uint64_t) ||
        !slice_take_bytes(&body, (size_t)count * sizeof(uint64_t), &list->tables))
        return false;
    list->ranges = body;
    while (range_tombstone_take(&body, &tombstone))
        continue;
    return body.size == 0;
}

enum varve_status live_list_decode(struct varve_slice bytes, struct live_list *ret_list)
{
    if (bytes.size < HEADER_END + CRC_BYTES)
        return status_raise(VARVE_CORRUPT);
    const size_t size = bytes.size - CRC_BYTES;
    struct live_list list = {
        .next_file_id = fixed64_decode(bytes.data + NEXT_FILE_ID),
        .first_live_segment = fixed64_decode(bytes.data + FIRST_LIVE_SEGMENT),
        .last_sequence = fixed64_decode(bytes.data + LAST_SEQUENCE),
    };
    if (crc32c_unmask(fixed32_decode(bytes.data + size)) != crc32c_extend(0, bytes.data, size))
        return status_raise(VARVE_CORRUPT);

    const struct varve_slice body = varve_slice_of(bytes.data + HEADER_END, size - HEADER_END);
    if (memcmp(bytes.data, OLD_LIVE_MAGIC, MAGIC_BYTES) == 0 && body.size % sizeof(uint64_t) == 0)
        list.tables = body;
    else if (memcmp(bytes.data, MAGIC, MAGIC_BYTES) != 0 || !body_take(body, &list))
        return status_raise(VARVE_CORRUPT);
    *ret_list = list;
    return VARVE_OK;
}

bool live_list_excludes(const struct live_list *list, uint64_t file_id)
{
    for (size_t at = 0; at < list->tables.size; at += sizeof file_id)
        if (fixed64_decode(list->tables.data + at) == file_id)
            return false;
    return file_id < list->next_file_id;
}

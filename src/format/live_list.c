/* The magic contains the version. A list of another version counts as damaged, and is not used. */
#include "format/live_list.h"

#include "base/coding.h"
#include "base/crc32c.h"

#define MAGIC "varvelv1"
#define CRC_BYTES 4u
enum field { NEXT_FILE_ID = 8, FIRST_LIVE_SEGMENT = 16, LAST_SEQUENCE = 24, TABLES = 32 };

enum varve_status live_list_encode(const struct live_list *list, struct buf *out)
{
    uint8_t header[TABLES] = MAGIC;
    fixed64_encode(header + NEXT_FILE_ID, list->next_file_id);
    fixed64_encode(header + FIRST_LIVE_SEGMENT, list->first_live_segment);
    fixed64_encode(header + LAST_SEQUENCE, list->last_sequence);
    enum varve_status status = buf_assign(out, varve_slice_of(header, sizeof header));
    if (status == VARVE_OK)
        status = buf_append_slice(out, list->tables);
    if (status == VARVE_OK)
        status = buf_append_fixed32(out, crc32c_mask(crc32c_extend(0, out->data, out->size)));
    return status;
}

enum varve_status live_list_decode(struct varve_slice bytes, struct live_list *ret_list)
{
    if (bytes.size < TABLES + CRC_BYTES)
        return status_raise(VARVE_CORRUPT);
    size_t size = bytes.size - CRC_BYTES;
    if (size % sizeof(uint64_t) != 0 || memcmp(bytes.data, MAGIC, sizeof MAGIC - 1) != 0 ||
        crc32c_unmask(fixed32_decode(bytes.data + size)) != crc32c_extend(0, bytes.data, size))
        return status_raise(VARVE_CORRUPT);
    *ret_list = (struct live_list){
        .next_file_id = fixed64_decode(bytes.data + NEXT_FILE_ID),
        .first_live_segment = fixed64_decode(bytes.data + FIRST_LIVE_SEGMENT),
        .last_sequence = fixed64_decode(bytes.data + LAST_SEQUENCE),
        .tables = varve_slice_of(bytes.data + TABLES, size - TABLES),
    };
    return VARVE_OK;
}

bool live_list_excludes(const struct live_list *list, uint64_t file_id)
{
    for (size_t at = 0; at < list->tables.size; at += sizeof file_id)
        if (fixed64_decode(list->tables.data + at) == file_id)
            return false;
    return file_id < list->next_file_id;
}

/*
 * Encodes and decodes a table's header, properties, footer and block handles.
 *
 * The footer's magic, crc and version are at the same distance from the end of the file in every
 * version, so an old reader can report "newer version" instead of "damaged". Blocks must be
 * contiguous, so a checksum covers every byte of the file.
 */
#include "format/sstable.h"

#include "base/crc32c.h"
#include "format/compress.h"
#include "format/format_version.h"
#include "format/old_formats.h"

#define VALUE_PREFIX_MARK "vblk"
#define VALUE_PREFIX_MARK_BYTES 4u

enum sstable_header_field {
    HEADER_MAGIC = 0,
    HEADER_VERSION = 8,
    HEADER_FILE_ID = 12,
    HEADER_SALT = 20,
    HEADER_CRC = 28,
};

enum footer_field {
    FOOTER_FILTER = 0,
    FOOTER_INDEX = 16,
    FOOTER_PROPERTIES = 32,
    FOOTER_FILE_ID = 48,
    FOOTER_VERSION = 56,
    FOOTER_SALT = 60,
    FOOTER_RESERVED = 68,
    FOOTER_CRC = 84,
    FOOTER_MAGIC = 88,
};

void sstable_properties_deinit(struct sstable_properties *properties)
{
    if (properties == NULL)
        return;
    buf_deinit(&properties->smallest);
    buf_deinit(&properties->largest);
    buf_deinit(&properties->partition_map);
}

/* The numeric field that `tag` names; NULL if the property is unknown or not a number. */
static uint64_t *property_number(struct sstable_properties *p, uint64_t tag)
{
    switch (tag) {
    case SSTABLE_PROPERTY_FILE_ID:
        return &p->file_id;
    case SSTABLE_PROPERTY_ENTRY_COUNT:
        return &p->entry_count;
    case SSTABLE_PROPERTY_TOMBSTONE_COUNT:
        return &p->tombstone_count;
    case SSTABLE_PROPERTY_EXPIRING_COUNT:
        return &p->expiring_count;
    case SSTABLE_PROPERTY_RAW_KEY_BYTES:
        return &p->raw_key_bytes;
    case SSTABLE_PROPERTY_RAW_VALUE_BYTES:
        return &p->raw_value_bytes;
    case SSTABLE_PROPERTY_DATA_BLOCK_COUNT:
        return &p->data_block_count;
    case SSTABLE_PROPERTY_VALUE_BLOCK_COUNT:
        return &p->value_block_count;
    case SSTABLE_PROPERTY_SEQUENCE_MIN:
        return &p->sequence_min;
    case SSTABLE_PROPERTY_SEQUENCE_MAX:
        return &p->sequence_max;
    case SSTABLE_PROPERTY_TIME_MIN_MS:
        return &p->time_min_ms;
    case SSTABLE_PROPERTY_TIME_MAX_MS:
        return &p->time_max_ms;
    case SSTABLE_PROPERTY_EXPIRY_MIN_MS:
        return &p->expiry_min_ms;
    case SSTABLE_PROPERTY_EXPIRY_MAX_MS:
        return &p->expiry_max_ms;
    default:
        return NULL;
    }
}

/* The key that `tag` names; NULL if the property is unknown or not a key. */
static struct buf *property_key(struct sstable_properties *p, uint64_t tag)
{
    if (tag == SSTABLE_PROPERTY_SMALLEST)
        return &p->smallest;
    return tag == SSTABLE_PROPERTY_LARGEST ? &p->largest : NULL;
}

enum varve_status sstable_properties_encode(const struct sstable_properties *properties,
                                            struct buf *out)
{
    struct sstable_properties p = *properties; /* a shallow copy, for the non-const accessors */

    /* Each required property is a number or a key. */
    for (uint64_t tag = 1; tag <= SSTABLE_PROPERTY_MAX; tag++) {
        RETURN_UNLESS_OK(buf_append_varint(out, tag));
        const uint64_t *number = property_number(&p, tag);
        if (number != NULL)
            RETURN_UNLESS_OK(buf_append_prefixed(out, varve_slice_of(number, sizeof *number)));
        else
            RETURN_UNLESS_OK(buf_append_prefixed(out, buf_slice(property_key(&p, tag))));
    }

    if (p.partition_map.size == 0) /* a small table has none */
        return VARVE_OK;
    RETURN_UNLESS_OK(buf_append_varint(out, SSTABLE_PROPERTY_PARTITION_MAP));
    return buf_append_prefixed(out, buf_slice(&p.partition_map));
}

static bool properties_are_consistent(const struct sstable_properties *p)
{
    struct varve_slice smallest = buf_slice(&p->smallest), largest = buf_slice(&p->largest);
    return p->entry_count != 0 && p->tombstone_count <= p->entry_count &&
           p->expiring_count <= p->entry_count - p->tombstone_count && p->data_block_count != 0 &&
           p->data_block_count <= p->entry_count && p->value_block_count <= p->entry_count &&
           p->sequence_min <= p->sequence_max && p->sequence_max <= ENTRY_SEQUENCE_MAX &&
           p->time_min_ms <= p->time_max_ms && p->expiry_min_ms <= p->expiry_max_ms &&
           entry_key_is_valid(smallest) && entry_key_is_valid(largest) &&
           entry_key_compare(smallest, largest) <= 0;
}

/* Takes one property from the front of `*bytes` and stores it in `p`. Its tag must be above
 * *last_tag, which is updated. If every table must have this property, increments
 * *required_count. */
static enum varve_status property_take(struct varve_slice *bytes, uint64_t *last_tag,
                                       size_t *required_count, struct sstable_properties *p)
{
    uint64_t tag = 0;
    struct varve_slice content = {0};
    if (!slice_take_varint(bytes, &tag) || !slice_take_prefixed(bytes, &content) ||
        tag <= *last_tag)
        return status_raise(VARVE_CORRUPT);
    *last_tag = tag;
    if (tag == SSTABLE_PROPERTY_PARTITION_MAP)
        return buf_assign(&p->partition_map, content);

    uint64_t *number = property_number(p, tag);
    struct buf *key = property_key(p, tag);
    if (number == NULL && key == NULL)
        return VARVE_OK; /* a property from a newer version, which may be ignored */
    (*required_count)++;
    if (key != NULL)
        return buf_assign(key, content);
    if (content.size != sizeof *number)
        return status_raise(VARVE_CORRUPT);
    *number = fixed64_decode(content.data);
    return VARVE_OK;
}

enum varve_status sstable_properties_decode(struct varve_slice bytes,
                                            struct sstable_properties *ret)
{
    struct sstable_properties p = {0};
    uint64_t last_tag = 0;
    size_t required_count = 0;
    enum varve_status status = VARVE_OK;
    while (bytes.size != 0 && status == VARVE_OK)
        status = property_take(&bytes, &last_tag, &required_count, &p);

    if (status == VARVE_OK &&
        (entry_key_is_newer(buf_slice(&p.smallest)) || entry_key_is_newer(buf_slice(&p.largest))))
        status = status_raise(VARVE_UNSUPPORTED);
    if (status == VARVE_OK &&
        (required_count != SSTABLE_PROPERTY_MAX || !properties_are_consistent(&p)))
        status = status_raise(VARVE_CORRUPT);

    if (status != VARVE_OK) {
        sstable_properties_deinit(&p);
        return status;
    }
    *ret = p;
    return VARVE_OK;
}

void sstable_header_encode(uint8_t ret_bytes[SSTABLE_HEADER_BYTES],
                           struct sstable_identity identity, uint32_t version)
{
    memcpy(ret_bytes + HEADER_MAGIC, SSTABLE_MAGIC, SSTABLE_MAGIC_BYTES);
    fixed32_encode(ret_bytes + HEADER_VERSION, version);
    fixed64_encode(ret_bytes + HEADER_FILE_ID, identity.file_id);
    fixed64_encode(ret_bytes + HEADER_SALT, identity.salt);
    fixed32_encode(ret_bytes + HEADER_CRC, crc32c_mask(crc32c_extend(0, ret_bytes, HEADER_CRC)));
}

bool sstable_header_decode(struct varve_slice file, struct sstable_identity *ret_identity)
{
    if (file.size < SSTABLE_HEADER_BYTES)
        return false;
    const struct sstable_identity identity = {.file_id = fixed64_decode(file.data + HEADER_FILE_ID),
                                              .salt = fixed64_decode(file.data + HEADER_SALT)};
    const uint32_t version = fixed32_decode(file.data + HEADER_VERSION);

    /* Encoding these fields again and comparing checks the magic and the crc. */
    uint8_t expected[SSTABLE_HEADER_BYTES];
    sstable_header_encode(expected, identity, version);
    if (!format_version_is_known(version) || memcmp(file.data, expected, sizeof expected) != 0)
        return false;

    *ret_identity = identity;
    return true;
}

static void footer_handle_encode(uint8_t *at, struct block_handle handle)
{
    fixed64_encode(at, handle.offset);
    fixed64_encode(at + sizeof handle.offset, handle.size);
}

static struct block_handle footer_handle_decode(const uint8_t *at)
{
    struct block_handle handle = {.offset = fixed64_decode(at),
                                  .size = fixed64_decode(at + sizeof handle.offset)};
    return handle;
}

void sstable_footer_encode(uint8_t ret_bytes[SSTABLE_FOOTER_BYTES],
                           const struct sstable_footer *footer)
{
    memset(ret_bytes, 0, SSTABLE_FOOTER_BYTES);
    footer_handle_encode(ret_bytes + FOOTER_FILTER, footer->filter);
    footer_handle_encode(ret_bytes + FOOTER_INDEX, footer->index);
    footer_handle_encode(ret_bytes + FOOTER_PROPERTIES, footer->properties);
    fixed64_encode(ret_bytes + FOOTER_FILE_ID, footer->identity.file_id);
    fixed32_encode(ret_bytes + FOOTER_VERSION, footer->version);
    fixed64_encode(ret_bytes + FOOTER_SALT, footer->identity.salt);
    fixed32_encode(ret_bytes + FOOTER_CRC, crc32c_mask(crc32c_extend(0, ret_bytes, FOOTER_CRC)));
    memcpy(ret_bytes + FOOTER_MAGIC, SSTABLE_MAGIC, SSTABLE_MAGIC_BYTES);
}

/* True when the block and its trailer end exactly at `end`. */
static bool handle_ends_at(struct block_handle handle, uint64_t end)
{
    return end >= SSTABLE_BLOCK_TRAILER_BYTES && handle.size <= end - SSTABLE_BLOCK_TRAILER_BYTES &&
           handle.offset == end - SSTABLE_BLOCK_TRAILER_BYTES - handle.size;
}

enum varve_status sstable_footer_decode(const uint8_t bytes[SSTABLE_FOOTER_BYTES],
                                        uint64_t file_bytes, struct sstable_footer *ret_footer)
{
    static const uint8_t reserved[FOOTER_CRC - FOOTER_RESERVED];
    if (memcmp(bytes + FOOTER_MAGIC, SSTABLE_MAGIC, SSTABLE_MAGIC_BYTES) != 0 ||
        crc32c_unmask(fixed32_decode(bytes + FOOTER_CRC)) != crc32c_extend(0, bytes, FOOTER_CRC))
        return status_raise(VARVE_CORRUPT);
    ret_footer->version = fixed32_decode(bytes + FOOTER_VERSION);
    const bool is_old = format_is_old(ret_footer->version);
    if (!is_old && !format_version_is_known(ret_footer->version))
        return status_raise(VARVE_UNSUPPORTED);

    struct sstable_footer footer = {
        .filter = footer_handle_decode(bytes + FOOTER_FILTER),
        .index = footer_handle_decode(bytes + FOOTER_INDEX),
        .properties = footer_handle_decode(bytes + FOOTER_PROPERTIES),
        .identity = {.file_id = fixed64_decode(bytes + FOOTER_FILE_ID),
                     .salt = is_old ? OLD_TABLE_SALT : fixed64_decode(bytes + FOOTER_SALT)},
        .version = ret_footer->version,
    };

    /* The file must end with filter, index, properties and footer, without gaps. */
    if (memcmp(bytes + FOOTER_RESERVED, reserved, sizeof reserved) != 0 ||
        file_bytes < SSTABLE_FOOTER_BYTES ||
        !handle_ends_at(footer.properties, file_bytes - SSTABLE_FOOTER_BYTES) ||
        !handle_ends_at(footer.index, footer.properties.offset) ||
        !handle_ends_at(footer.filter, footer.index.offset))
        return status_raise(VARVE_CORRUPT);
    *ret_footer = footer;
    return VARVE_OK;
}

void value_prefix_encode(uint8_t ret_stored[VALUE_PREFIX_STORED_BYTES],
                         struct sstable_identity identity, uint64_t offset, uint32_t block_bytes)
{
    memcpy(ret_stored, VALUE_PREFIX_MARK, VALUE_PREFIX_MARK_BYTES);
    fixed32_encode(ret_stored + VALUE_PREFIX_MARK_BYTES, block_bytes);

    ret_stored[VALUE_PREFIX_BYTES] = COMPRESSION_NONE;
    const uint32_t crc = sstable_block_crc(identity, offset, ret_stored, VALUE_PREFIX_BYTES + 1);
    fixed32_encode(ret_stored + VALUE_PREFIX_BYTES + 1, crc32c_mask(crc));
}

bool value_prefix_decode(struct varve_slice stored, struct sstable_identity identity,
                         uint64_t offset, struct block_handle *ret_block)
{
    /* A search asks at every offset, so the mark is compared before any checksum is computed. */
    if (stored.size < VALUE_PREFIX_STORED_BYTES ||
        memcmp(stored.data, VALUE_PREFIX_MARK, VALUE_PREFIX_MARK_BYTES) != 0 ||
        !sstable_block_is_intact(identity, (struct block_handle){offset, VALUE_PREFIX_BYTES},
                                 stored.data))
        return false;

    ret_block->offset = offset + VALUE_PREFIX_STORED_BYTES;
    ret_block->size = fixed32_decode(stored.data + VALUE_PREFIX_MARK_BYTES);
    return true;
}

uint8_t *block_handle_encode(uint8_t *at, struct block_handle handle)
{
    return varint64_encode(varint64_encode(at, handle.offset), handle.size);
}

bool block_handle_decode(struct varve_slice bytes, struct block_handle *ret_handle)
{
    struct block_handle handle = {0};
    if (!slice_take_varint(&bytes, &handle.offset) || !slice_take_varint(&bytes, &handle.size) ||
        bytes.size != 0)
        return false;
    *ret_handle = handle;
    return true;
}

uint32_t sstable_block_crc(struct sstable_identity identity, uint64_t offset, const uint8_t *data,
                           size_t size)
{
    uint8_t place[3 * sizeof(uint64_t)];
    fixed64_encode(place, identity.salt);
    fixed64_encode(place + sizeof(uint64_t), identity.file_id);
    fixed64_encode(place + 2 * sizeof(uint64_t), offset);
    return crc32c_extend(crc32c_extend(0, place, sizeof place), data, size);
}

bool sstable_block_is_intact(struct sstable_identity identity, struct block_handle handle,
                             const uint8_t *stored)
{
    const size_t covered = (size_t)handle.size + 1; /* with the compression */
    return sstable_block_crc(identity, handle.offset, stored, covered) ==
           crc32c_unmask(fixed32_decode(stored + covered));
}

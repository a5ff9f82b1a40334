/* A point lookup in one table. A resident index is searched directly, which is faster than using an
 * index cursor. */
#include "format/index_cursor.h"

/* Returns the iterator's current entry if it has the target's user key. */
static inline enum varve_status found_take(const struct block_iterator *data,
                                           struct varve_slice target, uint64_t *ret_tag,
                                           struct varve_slice *ret_value)
{
    if (!data->base.valid)
        return status_failed(data->base.status) ? data->base.status : VARVE_NOT_FOUND;
    if (!entry_key_is_valid(data->base.key))
        return entry_key_refuse(data->base.key);
    if (varve_slice_compare(entry_user_key(data->base.key), entry_user_key(target)) != 0)
        return VARVE_NOT_FOUND;
    *ret_tag = entry_key_tag(data->base.key);
    *ret_value = data->base.value;
    return VARVE_OK;
}

/* Searches a pinned block for the target. *ret_after is true when the target is after all keys of
 * the block. The block stays pinned, in *ret_pin, only on VARVE_OK. */
static enum varve_status block_get(struct block_fetcher *fetcher, struct block_ref *pin,
                                   struct varve_slice target, bool *ret_after, uint64_t *ret_tag,
                                   struct varve_slice *ret_value, struct block_ref *ret_pin)
{
    uint8_t key_room[BLOCK_KEY_ROOM_BYTES];
    struct block_iterator data = {0};
    block_iterator_use_key_buffer(&data, key_room);
    enum varve_status status = block_iterator_init_marked(&data, pin->data, pin->marks);
    if (status == VARVE_OK) {
        block_iterator_seek_marked(&data, pin->marks, target);
        *ret_after = !data.base.valid && data.base.status == VARVE_OK;
        status = found_take(&data, target, ret_tag, ret_value);
    }
    if (status == VARVE_OK)
        *ret_pin = *pin;
    else
        fetcher->release(fetcher, pin);
    return status;
}

/* sstable_reader_get for a partitioned reader. Each index access may have to read a partition. */
static enum varve_status partitioned_get(struct sstable_reader *reader,
                                         struct block_fetcher *fetcher, struct varve_slice target,
                                         bool fill, uint64_t *ret_tag,
                                         struct varve_slice *ret_value, struct block_ref *ret_pin)
{
    struct index_cursor cursor = {0};
    size_t at = 0;
    index_cursor_init(&cursor, reader, fetcher, fill);
    enum varve_status status = index_cursor_find(&cursor, target, &at);
    for (bool goes_on = status == VARVE_OK; goes_on; at++) {
        struct block_handle handle = {0};
        struct block_ref pin = {0};
        bool after = false;
        status = at < cursor.count ? index_cursor_handle(&cursor, at, &handle) : VARVE_NOT_FOUND;
        if (status == VARVE_OK)
            status = fetcher->fetch(fetcher, reader, handle, fill, &pin);
        if (status == VARVE_OK)
            status = block_get(fetcher, &pin, target, &after, ret_tag, ret_value, ret_pin);
        goes_on = after && varve_slice_compare(entry_user_key(index_cursor_separator(&cursor, at)),
                                               entry_user_key(target)) == 0;
    }
    index_cursor_release(&cursor);
    return status;
}

enum varve_status sstable_reader_get(struct sstable_reader *reader, struct block_fetcher *fetcher,
                                     struct varve_slice target, bool fill, uint64_t *ret_tag,
                                     struct varve_slice *ret_value, struct block_ref *ret_pin)
{
    const struct sstable_index *index = sstable_reader_index(reader);
    if (index == NULL)
        return partitioned_get(reader, fetcher, target, fill, ret_tag, ret_value, ret_pin);
    for (size_t at = sstable_index_find(index, target); at < index->count; at++) {
        struct block_ref pin = {0};
        bool after = false;
        enum varve_status status = block_fetch_at(fetcher, reader, index, at, fill, &pin);
        if (status == VARVE_OK)
            status = block_get(fetcher, &pin, target, &after, ret_tag, ret_value, ret_pin);
        /* If the target is after this block's last key, it is not after its separator. All keys of
         * the next block are. So that block can only have the target's user key if the separator
         * has it too. */
        if (!after || !sstable_index_user_key_is(index, at, entry_user_key(target)))
            return status;
    }
    return VARVE_NOT_FOUND;
}

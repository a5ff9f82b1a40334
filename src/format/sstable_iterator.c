/*
 * Iterates over a table's blocks in the order of the index, and over the entries of the current
 * block. One block is pinned at a time; a seek within the same block does not fetch it again.
 *
 * Tables are opened for random access, so the kernel does not read ahead on its own. The iterator
 * requests prefetching instead. Prefetching starts when the iterator moves from one block to the
 * next, and each request is twice as large as the last one, up to PREFETCH_BYTES_MAX. Blocks that
 * come from the block cache trigger no prefetching. Data blocks and value blocks are watched
 * separately, so a scan that reads no values does not prefetch them either.
 *
 * A sequential scan also reads half of the prefetched bytes at once into its own readahead buffer,
 * if the fetcher allows it. These blocks do not enter the block cache, where a long scan would
 * evict others. After each buffer the iterator fetches one block normally, to find out whether the
 * following blocks are cached.
 *
 * With bounds, the index says which blocks lie outside, so that a short range does not read a block
 * behind its end. It is asked only when a move leaves a block.
 */
#include <stdatomic.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "format/block_readahead.h"
#include "format/index_cursor.h"
#include "os/heap.h"

#define PREFETCH_BYTES_MIN ((uint64_t)32 << 10)
#define PREFETCH_BYTES_MAX ((uint64_t)256 << 10)
/* Enough for most keys. Room for the longest one is too large for malloc's thread cache. */
#define KEY_ROOM_BYTES 256u

struct prefetch {
    uint64_t read_end; /* end of the block that was read last */
    uint64_t bytes;    /* size of the last request; 0: none yet */
    uint64_t until;    /* end of the last request */
};

struct sstable_iterator {
    struct entry_iterator base;
    uint64_t *skipped; /* counts skipped damaged blocks; if NULL, damage is an error */
    struct index_cursor index;
    struct bound {
        struct varve_slice key; /* an internal key; empty once `at` is known */
        size_t at;              /* the outermost block that may have entries within the bound */
    } start, end;
    size_t pinned_at; /* number of the pinned block; index.count if there is none */
    /* The current block. If pin.pin is NULL, the block's bytes are in `readahead`. */
    struct block_ref pin;
    struct block_readahead readahead;
    struct block_iterator data;
    struct block_ref value; /* the value block of the current entry, if it was read */
    uint64_t value_offset;
    size_t next_at; /* the data block that continues a sequential scan */
    struct prefetch data_prefetch, value_prefetch;
};

static struct sstable_iterator *of(struct entry_iterator *it)
{
    return (struct sstable_iterator *)(void *)it;
}

static inline void value_drop(struct sstable_iterator *it)
{
    if (it->value.pin != NULL)
        it->index.fetcher->release(it->index.fetcher, &it->value);
}

static void block_drop(struct sstable_iterator *it)
{
    value_drop(it);
    it->index.fetcher->release(it->index.fetcher, &it->pin);
    it->pinned_at = it->index.count;
}

/* Invalidates the iterator, at either end of the table or after a failure. */
static void stop(struct sstable_iterator *it, enum varve_status status)
{
    block_drop(it);
    it->base.valid = false;
    it->base.status = status;
}

/* Requests prefetching if the block at `handle` continues a sequential scan. A scan may pass over
 * small blocks of the other kind. */
static void prefetch_advance(struct prefetch *prefetch, struct sstable_reader *reader,
                             struct block_handle handle, bool was_read)
{
    const bool sequential = prefetch->read_end != 0 && handle.offset > prefetch->read_end &&
                            handle.offset - prefetch->read_end <= PREFETCH_BYTES_MIN;
    const uint64_t end = prefetch->read_end = handle.offset + handle.size;
    if (!sequential)
        prefetch->bytes = prefetch->until = 0;
    if (!sequential || !was_read || end + prefetch->bytes / 2 < prefetch->until)
        return;

    const uint64_t from = max_u64(prefetch->until, end);
    prefetch->bytes = prefetch->bytes == 0 ? PREFETCH_BYTES_MIN
                                           : min_u64(2 * prefetch->bytes, PREFETCH_BYTES_MAX);
    sstable_reader_will_read(reader, from, prefetch->bytes);
    prefetch->until = from + prefetch->bytes;
}

/* True when block `at` and the following ones should be read into the readahead buffer. */
static bool may_read_ahead(const struct sstable_iterator *it, size_t at)
{
    return it->index.fetcher->account != NULL && it->pin.pin != NULL && it->pin.was_read &&
           at == it->next_at && it->data_prefetch.bytes != 0;
}

/* Fills the readahead buffer. Errors are ignored here: the iterator then fetches the block
 * normally, and that fetch reports the error. */
static void readahead_fill(struct sstable_iterator *it, size_t at, struct block_handle handle)
{
    const size_t held = it->readahead.capacity;
    uint64_t bytes = 0;
    uint64_t blocks =
        index_cursor_extent(&it->index, at, handle, it->data_prefetch.bytes / 2, &bytes);
    if (block_readahead_read(&it->readahead, it->index.reader, handle.offset, (size_t)bytes) !=
        VARVE_OK)
        blocks = bytes = 0;
    it->index.fetcher->account(it->index.fetcher, blocks, bytes,
                               (int64_t)it->readahead.capacity - (int64_t)held);
}

/* A block that is damaged in the readahead buffer is fetched, because it may still be cached. */
static enum varve_status block_take(struct sstable_iterator *it, size_t at,
                                    struct block_handle handle)
{
    if (block_readahead_holds(&it->readahead, handle)) {
        enum varve_status status =
            block_readahead_take(&it->readahead, it->index.reader, handle, &it->pin.data);
        it->pin.was_read = true;
        if (status != VARVE_CORRUPT)
            return status;
    }
    const struct index_cursor *index = &it->index;
    return index->resident != NULL ? block_fetch_at(index->fetcher, index->reader, index->resident,
                                                    at, index->fill, &it->pin)
                                   : index->fetcher->fetch(index->fetcher, index->reader, handle,
                                                           index->fill, &it->pin);
}

/* Pins block `at`. False when there is no such block or it is damaged; the iterator is then
 * invalid. */
static bool block_enter(struct sstable_iterator *it, size_t at)
{
    if (at >= it->index.count) {
        stop(it, VARVE_OK);
        return false;
    }
    if (it->pinned_at == at)
        return true;

    struct block_handle handle;
    enum varve_status status = index_cursor_handle(&it->index, at, &handle);
    if (status != VARVE_OK) {
        stop(it, status);
        return false;
    }

    /* Replace the pinned block. A scan reads several blocks at once, into the readahead buffer. */
    const bool reads_ahead =
        may_read_ahead(it, at) && !block_readahead_holds(&it->readahead, handle);
    block_drop(it);
    if (reads_ahead)
        readahead_fill(it, at, handle);
    status = block_take(it, at, handle);
    if (status != VARVE_OK) {
        stop(it, status);
        return false;
    }
    it->pinned_at = at;

    /* Let the kernel prefetch only while blocks are entered in order. */
    if (at != it->next_at)
        it->data_prefetch.read_end = 0; /* a jump, however short */
    it->next_at = at + 1;
    prefetch_advance(&it->data_prefetch, it->index.reader, handle, it->pin.was_read);

    status = block_iterator_init_marked(&it->data, it->pin.data, it->pin.marks);
    if (status != VARVE_OK) {
        stop(it, status);
        return false;
    }
    return true;
}

/* Makes the block iterator's entry the current one, or invalidates the iterator on an error.
 * Returns true in both cases, and false only if the block iterator has run off either end of the
 * block. */
static inline bool entry_show(struct sstable_iterator *it)
{
    const struct entry_iterator *data = &it->data.base;
    value_drop(it);
    if (data->valid && entry_key_is_valid(data->key)) {
        it->base.valid = true;
        it->base.status = VARVE_OK;
        it->base.key = data->key;
        it->base.value = data->value;
        return true;
    }
    if (data->valid)
        stop(it, entry_key_refuse(data->key));
    else if (data->status != VARVE_OK)
        stop(it, data->status);
    else
        return false;
    return true;
}

/* If the iterator failed on a damaged block and may skip damage, counts the block, clears the error
 * and returns true. */
static inline bool is_to_skip(struct sstable_iterator *it)
{
    const enum varve_status status = it->base.status;
    if (it->base.valid || it->skipped == NULL || !status_is_damage(status))
        return false;
    ++*it->skipped;
    it->base.status = VARVE_OK;
    return true;
}

/* If the index cannot be read, the bound is ignored: a move that needs that part reports it. */
static size_t bound_block(struct sstable_iterator *it, struct bound *bound)
{
    size_t at = 0;
    if (bound->key.size > 0 && index_cursor_find(&it->index, bound->key, &at) == VARVE_OK)
        bound->at = min_u64(at, it->index.count - 1);
    bound->key.size = 0;
    return bound->at;
}

/* Lets a scan of block `at` prefetch the next block, and the entry to that block what it needs for
 * the one after. */
static void following_locate(struct sstable_iterator *it, size_t at)
{
    const struct sstable_index *index = it->index.resident;
    if (index == NULL || it->index.fetcher->locate == NULL || at + 2 >= index->count)
        return;
    it->data.following = it->index.fetcher->locate(&index->hints[at + 1]);
    __builtin_prefetch(atomic_load_explicit(&index->hints[at + 2], memory_order_relaxed));
}

static void go_first_of_block(struct sstable_iterator *it, size_t at)
{
    do {
        if (at > bound_block(it, &it->end)) {
            stop(it, VARVE_OK);
        } else if (block_enter(it, at)) {
            following_locate(it, at);
            block_iterator_seek_first(&it->data);
            (void)entry_show(it); /* every block has an entry, or is reported as damaged */
        }
        at++;
    } while (is_to_skip(it));
}

static void go_last_of_block(struct sstable_iterator *it, size_t at)
{
    do {
        if (at < bound_block(it, &it->start)) {
            stop(it, VARVE_OK);
        } else if (block_enter(it, at)) {
            block_iterator_seek_last(&it->data);
            (void)entry_show(it);
        }
    } while (is_to_skip(it) && at-- > 0);
}

static void seek_first(struct entry_iterator *base)
{
    go_first_of_block(of(base), 0);
}

static void seek_last(struct entry_iterator *base)
{
    struct sstable_iterator *it = of(base);
    go_last_of_block(it, bound_block(it, &it->end));
}

static void seek(struct entry_iterator *base, struct varve_slice internal_key)
{
    struct sstable_iterator *it = of(base);
    size_t at;
    const enum varve_status status = index_cursor_find(&it->index, internal_key, &at);
    if (status != VARVE_OK)
        stop(it, status);
    const bool entered = status == VARVE_OK && block_enter(it, at);
    if (entered)
        block_iterator_seek_marked(&it->data, it->pin.marks, internal_key);
    if ((entered && !entry_show(it)) || is_to_skip(it))
        /* The target is between the block's last key and its separator, or the block was skipped as
         * damaged. */
        go_first_of_block(it, at + 1);
}

static void next(struct entry_iterator *base)
{
    assert(base->valid);
    struct sstable_iterator *it = of(base);
    const size_t at = it->pinned_at;
    block_iterator_next(&it->data);
    if (!entry_show(it) || is_to_skip(it))
        go_first_of_block(it, at + 1);
}

static void prev(struct entry_iterator *base)
{
    assert(base->valid);
    struct sstable_iterator *it = of(base);
    const size_t at = it->pinned_at;
    block_iterator_prev(&it->data);
    if (entry_show(it) && !is_to_skip(it))
        return;
    if (at == 0)
        stop(it, VARVE_OK);
    else
        go_last_of_block(it, at - 1);
}

static enum varve_status read_value(struct entry_iterator *base, struct put *put)
{
    assert(base->valid);
    struct sstable_iterator *it = of(base);

    /* A slow reader pauses and resumes on the same entry many times. */
    if (it->value.pin != NULL && it->value_offset == put->reference.block_offset &&
        it->value.data.size == put->reference.value_bytes) {
        put->value = it->value.data;
        return VARVE_OK;
    }

    value_drop(it);
    it->value_offset = put->reference.block_offset;
    const enum varve_status status = sstable_reader_fetch_value(
        it->index.reader, it->index.fetcher, &put->reference, it->index.fill, &it->value);
    if (status != VARVE_OK)
        return status;

    prefetch_advance(&it->value_prefetch, it->index.reader, value_block_handle(&put->reference),
                     it->value.was_read);
    put->value = it->value.data;
    return VARVE_OK;
}

static void iterator_free(struct entry_iterator *base)
{
    struct sstable_iterator *it = of(base);
    block_drop(it);
    index_cursor_release(&it->index);
    if (it->readahead.capacity > 0)
        it->index.fetcher->account(it->index.fetcher, 0, 0, -(int64_t)it->readahead.capacity);
    block_readahead_deinit(&it->readahead);
    block_iterator_deinit(&it->data);
    free(it);
}

static const struct entry_iterator_ops sstable_iterator_ops = {
    .seek_first = seek_first,
    .seek_last = seek_last,
    .seek = seek,
    .next = next,
    .prev = prev,
    .free = iterator_free,
    .read_value = read_value,
};

enum varve_status sstable_iterator_new(struct sstable_reader *reader, struct block_fetcher *fetcher,
                                       bool fill, struct entry_iterator **ret_iterator)
{
    /* Uses malloc because calloc bypasses glibc's thread cache. */
    struct sstable_iterator *it = malloc(sizeof *it);
    if (it == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *it = (struct sstable_iterator){.base.ops = &sstable_iterator_ops};
    if (buf_reserve(&it->data.key, KEY_ROOM_BYTES) != VARVE_OK) {
        free(it);
        return VARVE_NO_MEMORY;
    }
    index_cursor_init(&it->index, reader, fetcher, fill);
    it->base.block = &it->data;
    it->pinned_at = it->index.count;
    it->end.at = it->index.count - 1;
    *ret_iterator = &it->base;
    return VARVE_OK;
}

void sstable_iterator_skip_damage(struct entry_iterator *it, uint64_t *skipped)
{
    of(it)->skipped = skipped;
}

void sstable_iterator_bound(struct entry_iterator *it, struct varve_slice start,
                            struct varve_slice end)
{
    of(it)->start.key = start;
    of(it)->end.key = end;
}

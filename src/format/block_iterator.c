/*
 * The hot path of reads and compactions. The current key is assembled in a buffer;
 * the value stays in the block. An entry's sizes are checked against the block and the buffer
 * before any byte is copied. The key of a restart point is stored as a whole, so the binary search
 * compares it in place.
 */
#include "format/block.h"

#include "base/minmax.h"

/* The number of restart points in a typical 4 KiB block. A CPU core can load this many cache lines
 * in parallel. */
#define RESTARTS_PREFETCHED 8u
/* If marks are more entries apart, a binary search is faster than the walk. */
#define MARKS_APART_MAX 32u

enum varve_status block_iterator_init(struct block_iterator *it, struct varve_slice block)
{
    it->base = (struct entry_iterator){.status = VARVE_CORRUPT};
    it->data = NULL;
    it->restarts_offset = it->restart_count = it->at = it->next_at = 0;
    if (block.size < 2 * sizeof(uint32_t) || block.size > UINT32_MAX)
        return status_raise(VARVE_CORRUPT);
    uint32_t count = fixed32_decode(block.data + block.size - sizeof(uint32_t));
    size_t room = block.size - sizeof(uint32_t); /* for entries and restart offsets */
    if (count == 0 || count > (room - 1) / sizeof(uint32_t))
        return status_raise(VARVE_CORRUPT);
    uint32_t restarts_offset = (uint32_t)(room - (size_t)count * sizeof(uint32_t));
    if (fixed32_decode(block.data + restarts_offset) != 0)
        return status_raise(VARVE_CORRUPT);
    buf_clear(&it->key);
    if (it->key.capacity == 0 && buf_reserve(&it->key, BLOCK_KEY_ROOM_BYTES) != VARVE_OK)
        return VARVE_NO_MEMORY;
    it->data = block.data;
    it->restarts_offset = restarts_offset;
    it->restart_count = count;
    it->base.status = VARVE_OK;
    return VARVE_OK;
}

void block_iterator_deinit(struct block_iterator *it)
{
    buf_deinit(&it->key);
}

static void iterator_end(struct block_iterator *it)
{
    it->base.valid = false;
    it->base.status = VARVE_OK;
}

static void iterator_fail(struct block_iterator *it)
{
    it->base.valid = false;
    it->base.status = status_raise(VARVE_CORRUPT);
}

/* Moves to the entry at `offset`. The key buffer must hold the previous key. */
static inline bool entry_load(struct block_iterator *it, uint32_t offset)
{
    const uint8_t *end = it->data + it->restarts_offset;
    uint32_t shared = 0, own = 0, value = 0;
    const uint8_t *at = block_entry_sizes(it->data + offset, end, &shared, &own, &value);
    if (at == NULL || shared > it->key.size) {
        iterator_fail(it);
        return false;
    }
    uint64_t key_bytes = (uint64_t)shared + own;
    if (key_bytes <= ENTRY_TAG_BYTES || key_bytes > ENTRY_KEY_BYTES_MAX) {
        iterator_fail(it);
        return false;
    }
    it->key.size = shared;
    if (buf_reserve(&it->key, own + BLOCK_KEY_SLACK_BYTES) != VARVE_OK) {
        it->base.valid = false;
        it->base.status = VARVE_NO_MEMORY;
        return false;
    }
    block_key_copy(it->key.data + shared, at, own, end);
    it->key.size = (size_t)key_bytes;
    it->at = offset;
    it->next_at = (uint32_t)(at + own + value - it->data);
    it->base.key = buf_slice(&it->key);
    it->base.value = varve_slice_of(at + own, value);
    it->base.valid = true;
    return true;
}

static uint32_t restart_offset(const struct block_iterator *it, uint32_t restart)
{
    return fixed32_decode(it->data + it->restarts_offset + (size_t)restart * sizeof(uint32_t));
}

/* Moves to the entry at a restart point. */
static bool restart_load(struct block_iterator *it, uint32_t restart)
{
    it->base.status = VARVE_OK;
    uint32_t offset = restart_offset(it, restart);
    if (offset >= it->restarts_offset) {
        iterator_fail(it);
        return false;
    }
    it->key.size = 0; /* a restart key shares nothing */
    return entry_load(it, offset);
}

/* Points *ret_key at a restart point's key inside the block. False if the entry is damaged. */
static bool restart_key(const struct block_iterator *it, uint32_t restart,
                        struct varve_slice *ret_key)
{
    uint32_t offset = restart_offset(it, restart);
    if (offset >= it->restarts_offset)
        return false;
    uint32_t shared = 0, own = 0, value = 0;
    const uint8_t *at =
        block_entry_sizes(it->data + offset, it->data + it->restarts_offset, &shared, &own, &value);
    if (at == NULL || shared != 0 || own <= ENTRY_TAG_BYTES || own > ENTRY_KEY_BYTES_MAX)
        return false;
    *ret_key = varve_slice_of(at, own);
    return true;
}

static inline void next_load(struct block_iterator *it)
{
    if (it->next_at >= it->restarts_offset)
        iterator_end(it);
    else
        (void)entry_load(it, it->next_at);
}

/* Prefetches the entries after a restart point. The processor cannot predict the steps of the
 * linear search or the scan that follows. */
static void walk_prefetch(const struct block_iterator *it)
{
    if (!it->base.valid)
        return;
    size_t left = it->restarts_offset - it->at;
    size_t size = min_u64(left, BLOCK_PREFETCHED_BYTES);
    for (size_t ahead = CACHE_LINE_BYTES; ahead < size; ahead += CACHE_LINE_BYTES)
        __builtin_prefetch(it->data + it->at + ahead);
}

void block_iterator_next(struct block_iterator *it)
{
    assert(it->base.valid);
    block_iterator_prefetch(it);
    next_load(it);
}

void block_iterator_seek_first(struct block_iterator *it)
{
    it->base.status = VARVE_OK;
    it->key.size = 0;
    (void)entry_load(it, 0); /* the first restart point */
    walk_prefetch(it);
}

/* Moves forward to the last entry that begins before `limit`. */
static void forward_to(struct block_iterator *it, uint32_t limit)
{
    while (it->base.valid && it->next_at < limit)
        (void)entry_load(it, it->next_at);
}

void block_iterator_seek_last(struct block_iterator *it)
{
    if (restart_load(it, it->restart_count - 1))
        forward_to(it, it->restarts_offset);
}

/* Prefetches the keys of all restart points in parallel, so that the binary search does not take
 * one cache miss after another. Does nothing if there are more than RESTARTS_PREFETCHED. */
static void restarts_prefetch(const struct block_iterator *it)
{
    if (it->restart_count > RESTARTS_PREFETCHED)
        return;
    for (uint32_t restart = 0; restart < it->restart_count; restart++) {
        uint32_t offset = restart_offset(it, restart);
        if (offset < it->restarts_offset)
            __builtin_prefetch(it->data + offset);
    }
}

static inline void walk_to(struct block_iterator *it, struct varve_slice internal_key)
{
    while (it->base.valid && entry_key_compare(it->base.key, internal_key) < 0)
        next_load(it);
}

void block_iterator_seek(struct block_iterator *it, struct varve_slice internal_key)
{
    restarts_prefetch(it);
    /* Find the last restart point whose key is below the target, or else the first one. */
    uint32_t low = 0, high = it->restart_count - 1;
    while (low < high) {
        uint32_t middle = low + (high - low + 1) / 2;
        struct varve_slice key = {0};
        if (!restart_key(it, middle, &key)) {
            iterator_fail(it);
            return;
        }
        if (entry_key_compare(key, internal_key) < 0)
            low = middle;
        else
            high = middle - 1;
    }
    (void)restart_load(it, low);
    walk_prefetch(it);
    walk_to(it, internal_key);
}

static uint32_t mark_number(const struct block_marks *marks, struct varve_slice internal_key)
{
    return (uint32_t)(user_key_number(entry_user_key(internal_key), marks->skipped) >> 32);
}

/* Chooses the marks of a block: entries at which a search can begin without decoding those before.
 * An entry qualifies if the prefix that it shares with the previous key can be rebuilt from the
 * block's common prefix and the four bytes of its mark number. False if the block cannot have
 * marks. */
bool block_marks_make(struct varve_slice block, struct block_marks *ret_marks)
{
    uint8_t key_room[BLOCK_KEY_ROOM_BYTES];
    struct block_iterator it = {0};
    struct varve_slice first = {0};
    block_iterator_use_key_buffer(&it, key_room);
    if (block.size > UINT16_MAX || block_iterator_init(&it, block) != VARVE_OK ||
        it.restart_count > UINT8_MAX || !restart_key(&it, 0, &first))
        return false;

    block_iterator_seek_last(&it);
    if (!it.base.valid)
        return false;
    struct block_marks marks = {
        .restart_count = (uint8_t)it.restart_count,
        .skipped = (uint16_t)user_key_common(entry_user_key(first), entry_user_key(it.base.key))};

    /* Spread the marks evenly over the block, on entries whose numbers ascend. */
    uint32_t before = mark_number(&marks, first), apart = 0;
    for (block_iterator_seek_first(&it); it.base.valid && apart++ < MARKS_APART_MAX;
         next_load(&it)) {
        const struct varve_slice user_key = entry_user_key(it.base.key);
        const uint32_t number = mark_number(&marks, it.base.key);
        const size_t shared = block.data[it.at]; /* a longer varint is out of the question */

        /* Skip an entry that lies before the next mark is due, or that does not qualify. */
        if (it.at * (BLOCK_MARKS + 1) < it.restarts_offset * (marks.count + 1u) ||
            number <= before ||
            shared > min_u64(min_u64(marks.skipped + sizeof number, user_key.size), 0x7f) ||
            user_key_common(user_key, entry_user_key(first)) < marks.skipped)
            continue;
        marks.offsets[marks.count] = (uint16_t)it.at;
        marks.numbers[marks.count++] = before = number;
        apart = 0;
    }

    *ret_marks = marks;
    return !it.base.valid && it.base.status == VARVE_OK;
}

/* The end of the block was checked when the marks were made. Loading it would be a cache miss. */
enum varve_status block_iterator_init_marked(struct block_iterator *it, struct varve_slice block,
                                             const struct block_marks *marks)
{
    if (marks == NULL)
        return block_iterator_init(it, block);
    it->base = (struct entry_iterator){0};
    it->data = block.data;
    it->restart_count = marks->restart_count;
    it->restarts_offset = (uint32_t)(block.size - (it->restart_count + 1) * sizeof(uint32_t));
    return VARVE_OK;
}

void block_iterator_seek_marked(struct block_iterator *it, const struct block_marks *marks,
                                struct varve_slice internal_key)
{
    if (marks == NULL) {
        block_iterator_seek(it, internal_key);
        return;
    }

    /* Find the last mark before the target, and prefetch the entries from there to the next one. */
    const uint32_t number = mark_number(marks, internal_key);
    size_t before = 0;
    for (size_t i = 0; i < marks->count; i++)
        if (marks->numbers[i] < number)
            before++;
    const uint32_t from = before > 0 ? marks->offsets[before - 1] : 0;
    const uint32_t until = before < marks->count ? marks->offsets[before] : it->restarts_offset;
    __builtin_prefetch(it->data);
    const size_t end = min_u64(until, from + BLOCK_PREFETCHED_BYTES) + 3 * CACHE_LINE_BYTES;
    for (size_t at = from; at < end; at += CACHE_LINE_BYTES)
        __builtin_prefetch((const void *)((uintptr_t)it->data + at));

    /* Rebuild enough of the preceding key to decode the marked entry: the skipped bytes from the
     * block's first key, and four more from the mark. */
    it->key.size = 0;
    it->base.status = VARVE_OK;
    if (entry_load(it, 0) && before > 0) {
        const uint32_t bytes = __builtin_bswap32(marks->numbers[before - 1]);
        memcpy(it->key.data + marks->skipped, &bytes, sizeof bytes);
        it->key.size = marks->skipped + sizeof bytes;
        if (entry_load(it, from) && entry_key_compare(it->base.key, internal_key) >= 0)
            block_iterator_seek(it, internal_key); /* the target lacks the skipped bytes */
    }
    walk_to(it, internal_key);
}

void block_iterator_prev(struct block_iterator *it)
{
    assert(it->base.valid);
    const uint32_t here = it->at;
    if (here == 0) {
        iterator_end(it);
        return;
    }
    /* Find the last restart point before this entry. */
    uint32_t low = 0, high = it->restart_count - 1;
    while (low < high) {
        uint32_t middle = low + (high - low + 1) / 2;
        if (restart_offset(it, middle) < here)
            low = middle;
        else
            high = middle - 1;
    }
    if (restart_load(it, low))
        forward_to(it, here);
}

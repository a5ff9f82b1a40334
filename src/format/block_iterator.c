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
    it->base = (struct entry_iterator){.status = VARVE_CORRUPT}; /* until the checks have passed */
    it->data = NULL;
    it->restarts_offset = it->restart_count = it->at = it->next_at = 0;

    /* A block ends with the offsets of its restart points and their count, fixed32 each. It has at
     * least one entry, and the first restart point is at offset 0. */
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

/* Moves to the entry at `offset`. Its key is built from the previous key, which the key buffer must
 * hold. If the entry is damaged or memory runs out, invalidates the iterator and returns false. */
static inline bool entry_load(struct block_iterator *it, uint32_t offset)
{
    const uint8_t *end = it->data + it->restarts_offset;
    uint32_t shared = 0, unshared = 0, value = 0;
    const uint8_t *at = block_entry_sizes(it->data + offset, end, &shared, &unshared, &value);
    if (at == NULL || shared > it->key.size) {
        iterator_fail(it);
        return false;
    }
    uint64_t key_bytes = (uint64_t)shared + unshared;
    if (key_bytes <= ENTRY_TAG_BYTES || key_bytes > ENTRY_KEY_BYTES_MAX) {
        iterator_fail(it);
        return false;
    }

    /* Keep the prefix that is shared with the previous key, and append the rest. */
    it->key.size = shared;
    if (buf_reserve(&it->key, unshared + BLOCK_KEY_SLACK_BYTES) != VARVE_OK) {
        it->base.valid = false;
        it->base.status = VARVE_NO_MEMORY;
        return false;
    }
    block_key_copy(it->key.data + shared, at, unshared, end);
    it->key.size = (size_t)key_bytes;
    it->at = offset;
    it->next_at = (uint32_t)(at + unshared + value - it->data);
    it->base.key = buf_slice(&it->key);
    it->base.value = varve_slice_of(at + unshared, value);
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
    uint32_t shared = 0, unshared = 0, value = 0;
    const uint8_t *at = block_entry_sizes(it->data + offset, it->data + it->restarts_offset,
                                          &shared, &unshared, &value);
    if (at == NULL || shared != 0 || unshared <= ENTRY_TAG_BYTES || unshared > ENTRY_KEY_BYTES_MAX)
        return false;
    *ret_key = varve_slice_of(at, unshared);
    return true;
}

/* Moves to the next entry, or invalidates the iterator at the end of the block. */
static inline void next_load(struct block_iterator *it)
{
    if (it->next_at >= it->restarts_offset)
        iterator_end(it);
    else
        (void)entry_load(it, it->next_at);
}

/* Prefetches the entries after a restart point. The processor cannot predict the steps of the
 * linear search or the scan that follows. */
static void entries_prefetch(const struct block_iterator *it)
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
    entries_prefetch(it);
}

/* Moves forward to the last entry that begins before `limit`. */
static void advance_to_offset(struct block_iterator *it, uint32_t limit)
{
    while (it->base.valid && it->next_at < limit)
        (void)entry_load(it, it->next_at);
}

void block_iterator_seek_last(struct block_iterator *it)
{
    if (restart_load(it, it->restart_count - 1))
        advance_to_offset(it, it->restarts_offset);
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

/* Moves forward to the first entry >= `internal_key`. */
static inline void advance_to_key(struct block_iterator *it, struct varve_slice internal_key)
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

    /* Search linearly from there. Damage invalidates the iterator, which ends the search. */
    (void)restart_load(it, low);
    entries_prefetch(it);
    advance_to_key(it, internal_key);
}

/* Returns the key word: the four bytes of the key that follow the block's common prefix, as a
 * number that sorts like them. */
static uint32_t key_word_of(const struct block_marks *marks, struct varve_slice internal_key)
{
    return (uint32_t)(user_key_number(entry_user_key(internal_key), marks->common_bytes) >> 32);
}

bool block_marks_make(struct varve_slice block, struct block_marks *ret_marks)
{
    /* Marks store offsets in 16 bits, and the number of restart points in 8. */
    uint8_t key_room[BLOCK_KEY_ROOM_BYTES];
    struct block_iterator it = {0};
    struct varve_slice first = {0};
    block_iterator_use_key_buffer(&it, key_room);
    if (block.size > UINT16_MAX || block_iterator_init(&it, block) != VARVE_OK ||
        it.restart_count > UINT8_MAX || !restart_key(&it, 0, &first))
        return false;

    /* All keys of the block have the prefix that its first and last key share. */
    block_iterator_seek_last(&it);
    if (!it.base.valid)
        return false;
    const size_t common_bytes = user_key_common(entry_user_key(first), entry_user_key(it.base.key));
    struct block_marks marks = {.restart_count = (uint8_t)it.restart_count,
                                .common_bytes = (uint16_t)common_bytes};

    uint32_t last_word = key_word_of(&marks, first), entries_since_mark = 0;
    for (block_iterator_seek_first(&it); it.base.valid; next_load(&it)) {
        if (entries_since_mark >= MARKS_APART_MAX)
            break; /* the marks are too far apart, so a binary search is faster */
        entries_since_mark++;

        /* The marks divide the entries' bytes into BLOCK_MARKS + 1 equal parts, so the next one is
         * due at the fraction (count + 1) / (BLOCK_MARKS + 1) of them. Its key word must also be
         * greater than the last one, because a seek chooses its mark by that alone. */
        const struct varve_slice user_key = entry_user_key(it.base.key);
        const uint32_t word = key_word_of(&marks, it.base.key);
        const bool is_due = it.at * (BLOCK_MARKS + 1) >= it.restarts_offset * (marks.count + 1u);
        if (!is_due || word <= last_word)
            continue;

        /* An entry omits the first bytes of its key, which it shares with the previous key. A seek
         * that begins here can rebuild only the common prefix and the key word, so the entry must
         * not omit more. It begins with the omitted length, as a varint; only one of a single byte
         * is accepted. The key lacks the common prefix only in a block that is not sorted. */
        const size_t omitted_bytes = block.data[it.at];
        const size_t rebuildable_bytes = min_u64(marks.common_bytes + sizeof word, user_key.size);
        if (omitted_bytes > min_u64(rebuildable_bytes, VARINT_MORE - 1) ||
            user_key_common(user_key, entry_user_key(first)) < marks.common_bytes)
            continue;

        marks.offsets[marks.count] = (uint16_t)it.at;
        marks.key_words[marks.count++] = last_word = word;
        entries_since_mark = 0;
    }

    /* The marks are usable only if the loop has reached the end of the block. */
    *ret_marks = marks;
    return !it.base.valid && it.base.status == VARVE_OK;
}

enum varve_status block_iterator_init_marked(struct block_iterator *it, struct varve_slice block,
                                             const struct block_marks *marks)
{
    if (marks == NULL)
        return block_iterator_init(it, block);

    /* The end of the block was checked when the marks were made. Loading it again would be a cache
     * miss. */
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

    /* Find the last mark before the target, by comparing key words: the four key bytes that follow
     * the block's common prefix. */
    const uint32_t word = key_word_of(marks, internal_key);
    size_t marks_before = 0;
    for (size_t i = 0; i < marks->count; i++)
        if (marks->key_words[i] < word)
            marks_before++;
    const uint32_t from = marks_before > 0 ? marks->offsets[marks_before - 1] : 0;
    const uint32_t until =
        marks_before < marks->count ? marks->offsets[marks_before] : it->restarts_offset;

    /* Prefetch the block's first entry, and the entries from this mark to the next one. */
    __builtin_prefetch(it->data);
    const size_t end = min_u64(until, from + BLOCK_PREFETCHED_BYTES) + 3 * CACHE_LINE_BYTES;
    for (size_t at = from; at < end; at += CACHE_LINE_BYTES)
        __builtin_prefetch((const void *)((uintptr_t)it->data + at));

    /* Rebuild enough of the preceding key to decode the marked entry: the common prefix from the
     * block's first key, and four more from the mark. */
    it->key.size = 0;
    it->base.status = VARVE_OK;
    if (entry_load(it, 0) && marks_before > 0) {
        const uint32_t bytes = __builtin_bswap32(marks->key_words[marks_before - 1]);
        memcpy(it->key.data + marks->common_bytes, &bytes, sizeof bytes);
        it->key.size = marks->common_bytes + sizeof bytes;

        /* If the mark is not before the target after all, the target lacks the common prefix, and
         * its key word meant nothing. Fall back to the binary search. */
        if (entry_load(it, from) && entry_key_compare(it->base.key, internal_key) >= 0)
            block_iterator_seek(it, internal_key);
    }
    advance_to_key(it, internal_key);
}

void block_iterator_prev(struct block_iterator *it)
{
    assert(it->base.valid);
    const uint32_t here = it->at;
    if (here == 0) {
        iterator_end(it);
        return;
    }
    /* Keys can only be decoded forwards. So find the last restart point before this entry, and
     * advance from there. */
    uint32_t low = 0, high = it->restart_count - 1;
    while (low < high) {
        uint32_t middle = low + (high - low + 1) / 2;
        if (restart_offset(it, middle) < here)
            low = middle;
        else
            high = middle - 1;
    }
    if (restart_load(it, low))
        advance_to_offset(it, here);
}

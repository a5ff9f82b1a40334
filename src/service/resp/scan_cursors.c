/*
 * The cursors are a ring buffer: a new cursor replaces the oldest. If the oldest has not been used
 * yet, it moves to a second ring, so that a fast scan does not evict the cursor of a slow scan.
 */
#include "service/resp/scan_cursors.h"

#include <stdlib.h>

#include "os/sync.h"

#define CURSORS 16384u
#define UNUSED_CURSORS 4096u

struct scan_cursor {
    uint64_t number; /* 0: none */
    bool is_unused;
    struct buf key;
};

struct scan_cursors {
    struct {
        struct mutex lock;
        uint64_t next; /* number of the next cursor */
        size_t next_unused;
        struct scan_cursor latest[CURSORS], unused[UNUSED_CURSORS];
    } mu;
};

enum varve_status scan_cursors_new(uint64_t random, struct scan_cursors **ret_cursors)
{
    struct scan_cursors *cursors = calloc(1, sizeof *cursors);
    if (cursors == NULL)
        return status_raise(VARVE_NO_MEMORY);
    mutex_init(&cursors->mu.lock);
    cursors->mu.next = (random >> 12) + 1;
    *ret_cursors = cursors;
    return VARVE_OK;
}

void scan_cursors_free(struct scan_cursors *cursors)
{
    if (cursors == NULL)
        return;
    for (size_t i = 0; i < CURSORS; i++)
        buf_deinit(&cursors->mu.latest[i].key);
    for (size_t i = 0; i < UNUSED_CURSORS; i++)
        buf_deinit(&cursors->mu.unused[i].key);
    mutex_deinit(&cursors->mu.lock);
    free(cursors);
}

enum varve_status scan_cursors_add(struct scan_cursors *cursors, struct varve_slice key,
                                   uint64_t *ret_number)
{
    mutex_lock(&cursors->mu.lock);
    uint64_t number = cursors->mu.next;
    struct scan_cursor *cursor = &cursors->mu.latest[number % CURSORS];
    if (cursor->is_unused) {
        struct scan_cursor *kept = &cursors->mu.unused[cursors->mu.next_unused++ % UNUSED_CURSORS];
        buf_deinit(&kept->key);
        *kept = *cursor;
        *cursor = (struct scan_cursor){0};
    }
    enum varve_status status = buf_assign(&cursor->key, key);
    cursor->is_unused = status == VARVE_OK;
    cursor->number = status == VARVE_OK ? cursors->mu.next++ : 0;
    mutex_unlock(&cursors->mu.lock);
    *ret_number = number;
    return status;
}

enum varve_status scan_cursors_find(struct scan_cursors *cursors, uint64_t number,
                                    struct buf *ret_key)
{
    enum varve_status status = VARVE_NOT_FOUND;
    mutex_lock(&cursors->mu.lock);
    struct scan_cursor *cursor = &cursors->mu.latest[number % CURSORS];
    for (size_t i = 0; cursor->number != number && i < UNUSED_CURSORS; i++)
        cursor = &cursors->mu.unused[i];
    if (number != 0 && cursor->number == number) {
        cursor->is_unused = false;
        status = buf_assign(ret_key, buf_slice(&cursor->key));
    }
    mutex_unlock(&cursors->mu.lock);
    return status;
}

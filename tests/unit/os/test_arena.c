/* Allocations are aligned and do not overlap, reserved memory is available, and chunks can be
 * reused by another arena. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "budget.h"
#include "must.h"
#include "os/arena.h"
#include "prng.h"
#include "suite.h"

#define CHUNK 4096

TEST(allocations_are_aligned_and_do_not_overlap)
{
    struct arena arena;
    arena_init(&arena, CHUNK);
    struct prng prng = prng_make(5);
    enum { PIECES = 2000 };
    static uint8_t *pieces[PIECES];
    static size_t sizes[PIECES];
    size_t used = 0;
    for (unsigned i = 0; i < PIECES; i++) {
        sizes[i] = prng_below(&prng, prng_chance(&prng, 5) ? 3 * CHUNK : 200);
        pieces[i] = arena_alloc(&arena, sizes[i]);
        ck_assert_ptr_nonnull(pieces[i]);
        ck_assert_uint_eq((uintptr_t)pieces[i] % 8, 0);
        memset(pieces[i], (int)i, sizes[i]);
        used += sizes[i];
    }
    for (unsigned i = 0; i < PIECES; i++) {
        for (size_t k = 0; k < sizes[i]; k++)
            ck_assert_uint_eq(pieces[i][k], (uint8_t)i);
    }
    ck_assert_uint_ge(arena.used_bytes, used);
    ck_assert_uint_le(arena.used_bytes, used + 8 * PIECES);
    ck_assert_uint_ge(arena.reserved_bytes, arena.used_bytes);
    arena_deinit(&arena, NULL, 0);
    arena_deinit(&arena, NULL, 0);
    arena_deinit(NULL, NULL, 0);
}

/* Allocations within a reservation request no memory from the system, whatever their sizes. */
TEST(reservations_suffice)
{
    struct prng prng = prng_make(6);
    struct arena arena;
    arena_init(&arena, CHUNK);
    for (uint64_t round = budget_choose(200, 2000, 2000); round > 0; round--) {
        size_t left = 8 * prng_between(&prng, 1, prng_chance(&prng, 10) ? CHUNK : CHUNK / 16);
        ck_assert_int_eq(arena_reserve(&arena, left), VARVE_OK);
        size_t held = arena.reserved_bytes;
        while (left > 0) {
            size_t size = prng_between(&prng, 1, left);
            ck_assert_ptr_nonnull(arena_alloc(&arena, size));
            left -= (size + 7) / 8 * 8;
            ck_assert_uint_eq(arena.reserved_bytes, held);
            if (prng_chance(&prng, 5))
                break; /* a reservation need not be used completely */
        }
        if (prng_chance(&prng, 30))
            ck_assert_ptr_nonnull(arena_alloc(&arena, prng_below(&prng, CHUNK)));
    }
    arena_deinit(&arena, NULL, 0);
}

/* arena_alloc_beside leaves the reserved memory alone and requests little new memory. */
TEST(allocations_beside_a_reservation)
{
    struct prng prng = prng_make(9);
    for (unsigned round = 0; round < 200; round++) {
        struct arena arena;
        arena_init(&arena, CHUNK);
        size_t left = 8 * prng_between(&prng, 1, CHUNK / 4), beside = 0, taken = 0;
        ck_assert_int_eq(arena_reserve(&arena, left), VARVE_OK);
        while (left > 0) {
            size_t held = arena.reserved_bytes;
            size_t size = prng_between(&prng, 1, left < 1000 ? left : 1000);
            uint8_t *piece = arena_alloc(&arena, size);
            ck_assert_ptr_nonnull(piece);
            memset(piece, 1, size);
            left -= (size + 7) / 8 * 8;
            ck_assert_uint_eq(arena.reserved_bytes, held);
            if (!prng_chance(&prng, 50))
                continue;
            size = prng_between(&prng, 0, 500);
            piece = arena_alloc_beside(&arena, size);
            ck_assert_ptr_nonnull(piece);
            memset(piece, 2, size);
            ck_assert_uint_eq(arena.promised_bytes, left);
            beside += size;
            taken += arena.reserved_bytes - held;
        }
        ck_assert_uint_le(taken, beside + beside / 2 + 2 * CHUNK);
        arena_deinit(&arena, NULL, 0);
    }
}

TEST(little_is_wasted)
{
    struct arena arena;
    arena_init(&arena, CHUNK);
    for (unsigned i = 0; i < 1000; i++) {
        ck_assert_int_eq(arena_reserve(&arena, 1504), VARVE_OK);
        for (unsigned k = 0; k < 10; k++)
            ck_assert_ptr_nonnull(arena_alloc(&arena, 150));
    }
    ck_assert_uint_eq(arena.used_bytes, 1000 * 1520);
    ck_assert_uint_le(arena.reserved_bytes, arena.used_bytes + arena.used_bytes / 16);
    arena_deinit(&arena, NULL, 0);
}

TEST(large_allocations_have_their_own_chunks)
{
    struct arena arena;
    arena_init(&arena, CHUNK);
    uint8_t *small = arena_alloc(&arena, 8);
    ck_assert_ptr_nonnull(arena_alloc(&arena, CHUNK));
    ck_assert_uint_eq(arena.reserved_bytes, 2 * CHUNK);
    /* Small allocations continue in the first chunk. */
    ck_assert_ptr_eq(arena_alloc(&arena, 8), small + 8);
    ck_assert_ptr_null(arena_alloc(&arena, SIZE_MAX));
    ck_assert_ptr_null(arena_alloc(&arena, SIZE_MAX / 2));
    ck_assert_int_eq(arena_reserve(&arena, SIZE_MAX), VARVE_NO_MEMORY);
    ck_assert_ptr_eq(arena_alloc(&arena, 8), small + 16);
    arena_deinit(&arena, NULL, 0);
}

TEST(chunks_are_reused_by_another_arena)
{
    struct arena arena;
    struct arena_chunks spare = {0};
    arena_init(&arena, CHUNK);
    uint8_t *first = arena_alloc(&arena, 8);
    for (unsigned i = 0; i < 9; i++)
        ck_assert_ptr_nonnull(arena_alloc(&arena, CHUNK - 8 * i - 8));
    ck_assert_int_eq(arena_reserve(&arena, 3 * CHUNK), VARVE_OK);
    arena_deinit(&arena, &spare, 100);
    size_t regular = spare.count;
    ck_assert_uint_ge(regular, 1);
    ck_assert_uint_lt(regular, 10); /* only chunks of CHUNK bytes are kept */

    arena_init(&arena, CHUNK);
    while (spare.count > 0)
        arena_take_chunk(&arena, &spare);
    ck_assert_uint_eq(arena.reserved_bytes, regular * CHUNK);
    ck_assert_ptr_eq(arena_alloc(&arena, 8), first);
    ck_assert_uint_eq(arena.reserved_bytes, regular * CHUNK);
    for (unsigned i = 0; i < 40; i++)
        ck_assert_ptr_nonnull(arena_alloc(&arena, CHUNK / 4));
    arena_deinit(&arena, &spare, 3);
    ck_assert_uint_eq(spare.count, 3);

    arena_init(&arena, CHUNK);
    while (spare.count > 0)
        arena_take_chunk(&arena, &spare);
    arena_deinit(&arena, NULL, 0);
}

TEST(chunks_are_allocated_ahead)
{
    struct arena arena;
    struct arena_chunks made = {0}, ready = {0};
    ck_assert_int_eq(arena_chunks_add(&made, SIZE_MAX), VARVE_NO_MEMORY);
    ck_assert_uint_eq(made.count, 0);
    for (size_t i = 0; i < 3; i++)
        ck_assert_int_eq(arena_chunks_add(&made, CHUNK), VARVE_OK);
    arena_chunks_move(&ready, &made);
    ck_assert_uint_eq(made.count, 0);
    ck_assert_uint_eq(ready.count, 3);
    arena_chunks_move(&ready, &made); /* nothing is left to move */
    ck_assert_uint_eq(ready.count, 3);

    arena_init(&arena, CHUNK);
    while (ready.count > 0)
        arena_take_chunk(&arena, &ready);
    ck_assert_uint_eq(arena.reserved_bytes, 3 * CHUNK);
    for (size_t i = 0; i < 12; i++)
        memset(arena_alloc(&arena, CHUNK / 4), 'x', CHUNK / 4);
    ck_assert_uint_eq(arena.reserved_bytes, 3 * CHUNK);
    arena_deinit(&arena, NULL, 0);
}

static size_t resident_bytes(void)
{
    unsigned long pages = 0;
    FILE *file = fopen("/proc/self/statm", "r");
    must(file != NULL && fscanf(file, "%*u %lu", &pages) == 1);
    must(fclose(file) == 0);
    return pages * (size_t)sysconf(_SC_PAGESIZE);
}

/* Once a large block has been freed, malloc serves such sizes from the heap, which may be unable to
 * shrink. Large arena chunks and buffers must still go back to the system. */
TEST(large_allocations_are_returned_to_the_system)
{
    enum { LARGE = 8 << 20 };
    struct arena arena;
    free(must_calloc(1, 2 * LARGE));
    size_t before = resident_bytes();
    arena_init(&arena, LARGE);
    memset(arena_alloc(&arena, LARGE), 'x', LARGE);
    uint8_t *buffer = buffer_alloc(LARGE);
    ck_assert_ptr_nonnull(buffer);
    memset(buffer, 'x', LARGE);
    void *behind = must_calloc(1, 100);
    ck_assert_uint_ge(resident_bytes(), before + LARGE);
    arena_deinit(&arena, NULL, 0);
    buffer_free(buffer);
    ck_assert_uint_lt(resident_bytes(), before + LARGE / 4);
    free(behind);
}

/* Tests the pool of request objects (struct exchange) that an event loop keeps for reuse. */
#include "service/http/exchange.h"

#include "service/state/service.h"
#include "support.h"

#define EXCHANGES 1000 /* more than a loop keeps */

static void *watched; /* an allocation to watch; __wrap_free sets this to NULL on freeing it */

void __real_free(void *memory);
void __wrap_free(void *memory);

void __wrap_free(void *memory)
{
    if (memory == watched)
        watched = NULL;
    __real_free(memory);
}

/* An exchange that is put back is kept for reuse, or freed if the pool is full. Either way the
 * chunks of its stream must be freed. */
TEST(chunks_are_freed_even_if_the_pool_is_full)
{
    static struct service service;
    static struct http_loop http = {.loop.service = &service};
    struct exchange *exchanges[EXCHANGES];
    for (size_t i = 0; i < EXCHANGES; i++)
        ck_assert_ptr_nonnull(exchanges[i] = exchange_take(&http.loop));

    for (size_t i = 0; i < EXCHANGES; i++) {
        struct buf *chunk = &exchanges[i]->stream.chunks[i % 2]; /* a stream has two */
        ck_ok(buf_assign(chunk, L("a line")));
        watched = chunk->data; /* free() sets `watched` to NULL */
        exchange_put_back(exchanges[i]);
        ck_assert_msg(watched == NULL, "the chunk of exchange %zu leaks", i);
    }

    /* The pool did overflow. */
    ck_assert_uint_lt(http.spare_exchange_count, EXCHANGES);
    exchange_free_spares(&http.loop);
}

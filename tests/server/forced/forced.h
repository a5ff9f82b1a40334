/*
 * tests/server/forced/forced.h: decides when the forced server takes a rare path, and writes the
 * trace. README.md explains the design. Thread safe.
 */
#ifndef TESTS_SERVER_FORCED_FORCED_H
#define TESTS_SERVER_FORCED_FORCED_H

#include <varve/async.h>

#include "base/macros.h"

/* Declares the two functions of the linker's --wrap, with the type of the original. The server then
 * calls __wrap_FUNCTION, which can call the original as __real_FUNCTION. */
#define WRAP(function) extern typeof(function) __real_##function, __wrap_##function

/* X(name, it is taken once in so many chances, its line in the trace) */
#define FORCED_PATHS(X)                                                                            \
    X(READ_WOULD_BLOCK, 5, "a read would block")                                                   \
    X(CONDITIONS_WOULD_BLOCK, 3, "the conditions of a commit would block")                         \
    X(SUBSCRIPTION_WOULD_BLOCK, 3, "a new subscriber would block")                                 \
    X(CHANGE_WOULD_BLOCK, 8, "the next change would block")                                        \
    X(STEP_IS_OVER, 12, "the step is over")                                                        \
    X(ITERATOR_PAUSES, 2, "an iterator will pause at each hidden key")                             \
    X(QUOTA_IS_DENIED, 4, "a quota is denied until the request queues")                            \
    X(SERVER_IS_CROWDED, 2, "the server is crowded, so a write needs a permit")                    \
    X(CACHE_IS_FULL, 8, "the cache of a put is full")                                              \
    X(COMMIT_LOSES, 5, "a commit will lose a conflict")                                            \
    X(KEY_IS_HOT, 6, "a key is hot")                                                               \
    X(WRITES_ARE_SLOWED, 3, "writes are slowed down")                                              \
    X(TURN_FAILS, 4, "a turn fails")                                                               \
    X(SHARED_BATCH_FAILS, 5, "a shared batch fails")                                               \
    X(KEY_IS_DUE, 8, "a key is due to expire, and needs another barrier")                          \
    X(TOKENS_HAVE_CHANGED, 8, "the tokens have changed before a commit or barrier")                \
    X(MAP_HAS_CHANGED, 8, "the map has changed during a read")                                     \
    X(MAP_IS_BEHIND, 8, "the map is behind, and refuses a key")                                    \
    X(SLOT_IS_FROZEN, 8, "a slot is frozen")

enum forced_path {
#define PATH_NAME(name, one_in, event) name,
    FORCED_PATHS(PATH_NAME)
#undef PATH_NAME
};

/* Returns whether the server takes the path this time, and traces it if so. Call it last in a
 * condition, when it is known that the path is possible. */
bool is_forced(enum forced_path path);

/* Adds a line to the trace. */
void forced_trace(const char *format, ...) PRINTF_LIKE(1, 2);

/* Sends a request back to its event loop. */
static inline void deliver_request(struct varve_write_request *request, enum varve_status status)
{
    request->status = status;
    request->revision = 0;
    request->next = NULL;
    request->receiver->deliver(request->receiver, request);
}

/* Takes the request at `link` out of its list, and sends it back. */
static inline void refuse_request(struct varve_write_request **link, enum varve_status status)
{
    struct varve_write_request *request = *link;
    *link = request->next;
    deliver_request(request, status);
}

#endif

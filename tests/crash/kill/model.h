/*
 * model.h: records what the writers of the kill test sent, and so what the store must contain.
 *
 * Each writer has private keys, which only it writes, and there are keys that all writers share.
 * After a kill, a writer's private keys must have the acknowledged state plus the first n of its
 * unanswered operations, for some n. A shared key must have the acknowledged write with the
 * greatest revision, or a later unanswered one. Only one thread at a time may change a model.
 */
#ifndef TESTS_CRASH_KILL_MODEL_H
#define TESTS_CRASH_KILL_MODEL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "../../daemon/client.h"

#define WRITERS 8u
#define PRIVATE_KEYS 200u
#define SHARED_KEYS 16u
#define FLIGHT_MAX 8u
#define TOUCHES_MAX 12u
#define KEY_TEXT_MAX 24u

struct touch {
    bool shared;
    bool deletes;
    unsigned key;
};

enum op_kind { OP_PUT, OP_DELETE, OP_BATCH };

struct op {
    uint64_t counter; /* per-writer operation number, starting at 1 */
    enum op_kind kind;
    bool sync;
    unsigned touches_count;
    struct touch touches[TOUCHES_MAX]; /* in order; the last write to a key wins */
};

/* The last known write of a shared key. */
struct shared_write {
    uint64_t revision; /* 0: never written */
    uint64_t counter;  /* 0: deleted */
    unsigned writer;
};

struct writer_model {
    uint64_t seed;
    unsigned writer;
    uint64_t counter;             /* of the newest operation */
    uint64_t revision;            /* of the newest acknowledged operation */
    uint64_t state[PRIVATE_KEYS]; /* per key: counter of the last put; 0: absent */
    struct op flight[FLIGHT_MAX]; /* sent but not acknowledged, oldest first */
    unsigned flight_count;
    struct shared_write shared[SHARED_KEYS]; /* acknowledged writes of this writer */
};

void model_key(unsigned writer, const struct touch *touch, char ret_key[KEY_TEXT_MAX]);

/* Appends the value that an operation writes to a key. It contains the key, the writer and the
 * counter; these and the seed determine its length and the rest of its bytes. Printable ASCII. */
void model_value(struct text *text, uint64_t seed, unsigned writer, uint64_t counter,
                 const char *key);

/*
 * True if a writer could have written `value` to the key. In that case also returns the writer and
 * the counter of its operation.
 */
bool model_value_check(uint64_t seed, const char *key, const char *value, size_t bytes,
                       unsigned *ret_writer, uint64_t *ret_counter);

void model_apply(uint64_t state[PRIVATE_KEYS], const struct op *op);

/* Records the acknowledgement of the oldest unanswered operation. Returns false if its revision is
 * not greater than that of the writer's previous acknowledgement. */
bool model_acknowledge(struct writer_model *model, uint64_t revision);

#endif

/*
 * service/body/body_memory.h: estimates how much memory a JSON body takes once it is parsed. It
 * works on the parts of the body as they arrive, so that a request can wait for that memory before
 * anything is allocated.
 */
#ifndef SERVICE_BODY_BODY_MEMORY_H
#define SERVICE_BODY_BODY_MEMORY_H

#include <stdint.h>

#include <varve/slice.h>

/* What a batch holds for each operation besides its key and value: the parsed operation, and the
 * write or condition in the transaction. transaction_reserve charges what the commit adds. */
#define BODY_OPERATION_BYTES 256u

/* Upper bounds for the text so far. To initialize, zero the struct and set `is_batch`. */
struct body_counts {
    bool is_batch;
    uint64_t bytes, fields, operations;
};

void body_counts_add(struct body_counts *counts, struct varve_slice part);

/* Returns the memory for a body of `size` bytes, including its text, if the bytes that haven't been
 * counted yet resemble the others. `size` must be at least `counts->bytes`. */
uint64_t body_memory_estimate(const struct body_counts *counts, uint64_t size);

#endif

/*
 * tests/fuzz/fuzz.h: the interface of a fuzz target. A target is one file with the entry point that
 * libFuzzer calls; linked with driver.c it runs as an ordinary test.
 */
#ifndef TESTS_FUZZ_FUZZ_H
#define TESTS_FUZZ_FUZZ_H

#include <stddef.h>
#include <stdint.h>

#include "base/buf.h"

/* Runs the decoder on arbitrary bytes. A crash or a hang is a failure. Returns 0. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Appends seed number `which` to `out`. A seed is a valid input from which mutations start. Returns
 * false if there is no such seed. */
bool fuzz_seed(unsigned which, struct buf *out);

/* The path of a file for the target's input, in a directory of this process that is removed at
 * exit. */
const char *fuzz_path(void);

/* Writes the input to the file at fuzz_path(). */
void fuzz_file_write(const uint8_t *data, size_t size);
/* Reads the content of the file at fuzz_path(). */
void fuzz_file_read(struct buf *out);

#endif

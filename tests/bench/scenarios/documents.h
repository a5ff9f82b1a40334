/*
 * documents.h: generates JSON documents that compress about as well as real ones. They share their
 * field names, and have prose with frequent and rare words, numbers, and a hash.
 */
#ifndef TESTS_BENCH_SCENARIOS_DOCUMENTS_H
#define TESTS_BENCH_SCENARIOS_DOCUMENTS_H

#include <stdint.h>

#include "base/buf.h"
#include "base/status.h"

/* Appends `count` documents of about 1 KB, each followed by a line feed. They are the same in every
 * run. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status documents_generate(struct buf *text, uint64_t count);

#endif

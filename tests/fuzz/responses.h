/*
 * tests/fuzz/responses.h: shared by the fuzz targets of the service's parsers.
 */
#ifndef TESTS_FUZZ_RESPONSES_H
#define TESTS_FUZZ_RESPONSES_H

#include "service/problem.h"

/* A rejected input must have a problem that is valid JSON; an accepted one must have none. Frees
 * the problem and leaves it empty. */
void response_check(enum varve_status status, struct problem *problem);

#endif

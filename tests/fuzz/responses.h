/*
 * tests/fuzz/responses.h: shared by the fuzz targets of the service's parsers.
 */
#ifndef TESTS_FUZZ_RESPONSES_H
#define TESTS_FUZZ_RESPONSES_H

#include "service/message/problem.h"

/* Checks that the problem (error response) of a rejected input encodes as valid JSON. Frees the
 * problem and leaves it empty. */
void response_check(enum varve_status status, struct problem *problem);

#endif

/*
 * tests/fuzz/responses.h: shared by the fuzz targets of the service's parsers.
 */
#ifndef TESTS_FUZZ_RESPONSES_H
#define TESTS_FUZZ_RESPONSES_H

#include "service/message/problem.h"

/* If `status` says that the input was rejected, checks that the problem (error response) gives a
 * reason and encodes as valid JSON. In any case, frees the problem and leaves it empty. */
void expect_valid_problem(enum varve_status status, struct problem *problem);

#endif

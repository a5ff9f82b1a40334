/*
 * json/limits.h: the limits of JSON bodies, as constants only.
 */
#ifndef JSON_LIMITS_H
#define JSON_LIMITS_H

#include <stdint.h>

#define LIMIT_JSON_DEPTH 64u       /* nesting depth of arrays and objects */
#define LIMIT_JSON_FIELDS 4000000u /* in all objects of a body; 413 if exceeded */
#define LIMIT_TREE_VALUES 2048u    /* given to jansson at once; up to 400 bytes each, under 1 MiB */
#define LIMIT_BATCH_OPS 10000u     /* operations in a batch; 413 if exceeded */
#define LIMIT_TTL_S 3155760000u    /* of a key: 36,525 days, which are a hundred years */
#define LIMIT_TTL_MS (UINT64_C(1000) * LIMIT_TTL_S)
/* The latest "expires_at": the end of the year 9999. Every JSON parser reads its milliseconds
 * exactly, and every date library can show it. */
#define LIMIT_EXPIRES_AT_S UINT64_C(253402300799)
#define LIMIT_PROBLEM_ERRORS 20u /* entries of a problem's "errors" */

#endif

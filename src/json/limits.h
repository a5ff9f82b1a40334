/*
 * json/limits.h: the limits of JSON bodies, as constants only.
 */
#ifndef JSON_LIMITS_H
#define JSON_LIMITS_H

#include <stdint.h>

#define LIMIT_JSON_DEPTH 64u      /* nesting depth of arrays and objects */
#define LIMIT_JSON_VALUES 200000u /* brackets and commas in a body; 413 if exceeded */
#define LIMIT_BATCH_OPS 10000u    /* operations in a batch; 413 if exceeded */
#define LIMIT_TTL_S 315360000u    /* ten years */
#define LIMIT_TTL_MS (UINT64_C(1000) * LIMIT_TTL_S)
#define LIMIT_EXPIRES_AT_S (INT64_C(1) << 53) /* "expires_at" of imported items */
#define LIMIT_PROBLEM_ERRORS 20u              /* entries of a problem's "errors" */

#endif

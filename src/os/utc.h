/*
 * os/utc.h: times as text, in the form of RFC 3339. Thread safe.
 */
#ifndef OS_UTC_H
#define OS_UTC_H

#include <stdint.h>

#include <varve/slice.h>

#define UTC_TEXT_BYTES 40u

/* Writes Unix milliseconds as 2026-03-01T14:05:00.000Z. Returns `ret_text`. */
const char *utc_format(uint64_t time_ms, char ret_text[UTC_TEXT_BYTES]);

/* Parses a date, T or a blank, hours and minutes, optional seconds with an optional fraction, and
 * then Z or an offset such as +01:00. Returns false for anything else, and for times before 1970.
 * Parts of a millisecond are dropped. */
bool utc_parse(struct varve_slice text, uint64_t *ret_time_ms);

#endif

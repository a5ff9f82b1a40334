/*
 * value_json.h: generates JSON objects of an exact size that describe an order:
 *
 *   {"id":"00003039","state":"paid","city":"osaka","total":481.07,"ref":"5e0c91d7a2","note":"gift"}
 *
 * The ID is the low 32 bits of the key's number. Larger objects include an array of items.
 */
#ifndef TESTS_BENCH_PROGRAM_VALUE_JSON_H
#define TESTS_BENCH_PROGRAM_VALUE_JSON_H

#include <stddef.h>
#include <stdint.h>

#define VALUE_JSON_BYTES_MIN 32u

struct random;

/* Writes a random object with ID 0 and exactly `size` bytes, at least VALUE_JSON_BYTES_MIN. This is
 * too slow for a measured operation, which should copy an object and set its ID instead. */
void value_json_generate(struct random *random, size_t size, uint8_t *ret_value);

/* Both take an object of at least VALUE_JSON_BYTES_MIN bytes, and the number of its key. */
void value_json_set_id(uint8_t *value, uint64_t number);
bool value_json_has_id(const uint8_t *value, uint64_t number);

#endif

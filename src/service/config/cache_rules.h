/*
 * service/config/cache_rules.h: parses the setting `cache`, a comma-separated list of rules. Each
 * rule has a prefix, and after blanks a size, a time to live, or both:
 *
 *     ccache/ 20GiB 14d, bazel/ 100GiB, tmp/ 1h
 *
 * Thread safe.
 */
#ifndef SERVICE_CONFIG_CACHE_RULES_H
#define SERVICE_CONFIG_CACHE_RULES_H

#include <stdint.h>

#include <varve/slice.h>

#define CACHES_MAX 32u /* rules with a size */

struct cache_rule {
    struct varve_slice prefix; /* borrowed from the list; not empty */
    uint64_t size_bytes;       /* 0: nothing is evicted */
    uint64_t ttl_ms;           /* 0: none */
};

/* Checks the rules in `list`. If one is invalid, returns false and writes the reason
 * (CONFIG_REASON_BYTES). */
bool cache_rules_check(const char *list, char *ret_reason);

/* Takes the first rule of a valid list. Returns false if there is none. */
bool cache_rules_take(struct varve_slice *rest, struct cache_rule *ret_rule);

/* Returns the time to live of the longest prefix of `key` that has one, or 0. */
uint64_t cache_rules_ttl_ms(const char *list, struct varve_slice key);

/* Returns the size of exactly this prefix, or 0. An invalid list counts up to its first mistake. */
uint64_t cache_rules_size(const char *list, struct varve_slice prefix);

#endif

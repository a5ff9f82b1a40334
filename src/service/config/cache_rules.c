/* The list stays a text, like all settings, and is parsed where it is used. */
#include "service/config/cache_rules.h"

#include <stdio.h>
#include <string.h>

#include "base/command_line_flags.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/decimal.h"
#include "service/config/limits.h"
#include "service/config/value_quoting.h"

/* A smaller size is a number whose unit was forgotten. */
#define SIZE_BYTES_MIN (1u << 20)

/* Parses `word` as a time to live or else as a size, and stores it in `rule`. Returns false if it
 * is neither, or if the rule already has a value of that kind. */
static bool read_size_or_ttl(struct varve_slice word, struct cache_rule *rule)
{
    static const struct flag sizes = {"size", FLAG_SIZE, .least = SIZE_BYTES_MIN,
                                      .most = INT64_MAX};
    static const struct flag times = {"ttl", FLAG_DURATION, .least = 1,
                                      .most = LIMIT_CONFIGURED_TTL_MS};
    char text[CONFIG_TEXT_BYTES], reason[FLAG_TEXT_BYTES];
    uint64_t number = 0, *member = NULL;
    snprintf(text, sizeof text, "%.*s", (int)word.size, (const char *)word.data);

    /* "30m" is valid as both, and means minutes here. "30M" is only valid as a size. */
    if (flag_read(&times, text, &number, reason))
        member = &rule->ttl_ms;
    else if (flag_read(&sizes, text, &number, reason))
        member = &rule->size_bytes;
    if (member == NULL || *member != 0)
        return false;
    *member = number;
    return true;
}

/* Parses one rule: a prefix, and then a size, a time to live, or both. Returns false if it is
 * malformed. */
static bool read_rule(struct varve_slice text, struct cache_rule *ret_rule)
{
    struct varve_slice word = {0};
    *ret_rule = (struct cache_rule){0};
    if (!slice_take_part(&text, ' ', &ret_rule->prefix))
        return false;

    /* Refuse a prefix that looks like an amount: in "20GiB 14d" the prefix was forgotten. */
    if (read_size_or_ttl(ret_rule->prefix, &(struct cache_rule){0}))
        return false;

    while (slice_take_part(&text, ' ', &word)) {
        if (word.size > 0 && !read_size_or_ttl(word, ret_rule))
            return false;
    }
    return ret_rule->size_bytes != 0 || ret_rule->ttl_ms != 0;
}

bool cache_rules_take(struct varve_slice *rest, struct cache_rule *ret_rule)
{
    struct varve_slice text = {0};
    return rest->size > 0 && slice_take_part(rest, ',', &text) && read_rule(text, ret_rule);
}

/* Returns whether the rule's only amount is like "500m". Other programs read that as a size. Taken
 * for minutes, it would let the cache fill the disk. */
static bool is_ambiguous_minutes(struct varve_slice text, const struct cache_rule *rule)
{
    const struct varve_slice amount = slice_trim(slice_skip(slice_trim(text), rule->prefix.size));
    int64_t number = 0;
    return amount.data[amount.size - 1] == 'm' &&
           digits_read_signed(varve_slice_of(amount.data, amount.size - 1), &number);
}

/* Returns why `rule` cannot be added to the list of rules `earlier`, or NULL if it can. */
static const char *find_clash(const struct cache_rule *rule, struct varve_slice earlier)
{
    struct cache_rule other;
    unsigned sizes = 0;
    while (cache_rules_take(&earlier, &other)) {
        if (varve_slice_compare(rule->prefix, other.prefix) == 0)
            return "repeats a prefix";
        if (rule->size_bytes == 0 || other.size_bytes == 0)
            continue; /* only rules with a size must not overlap, and are limited in number */
        if (slice_begins(rule->prefix, other.prefix) || slice_begins(other.prefix, rule->prefix))
            return "overlaps another prefix that has a size limit";
        sizes++;
    }
    return sizes < CACHES_MAX ? NULL : "exceeds the maximum number of prefixes with a size limit";
}

bool cache_rules_check(const char *list, char *ret_reason)
{
    struct varve_slice rest = varve_slice_str(list), text = {0};
    size_t checked = 0; /* the bytes of `list` before the current rule */
    while (slice_take_part(&rest, ',', &text)) {
        struct cache_rule rule;
        const char *wrong = NULL;
        if (!read_rule(text, &rule))
            wrong = "is not a prefix with a size of at least 1MiB, a time to live, or both, "
                    "such as ccache/ 20GiB 14d";
        else if (is_ambiguous_minutes(text, &rule))
            wrong = "could mean a size or minutes; write it like 500MiB, or like 0h30m";
        else
            wrong = find_clash(&rule, varve_slice_of(list, checked));
        if (wrong != NULL) {
            snprintf(ret_reason, CONFIG_REASON_BYTES, "\"%.*s\" %s", (int)min_u64(text.size, 64),
                     (const char *)text.data, wrong);
            return false;
        }
        checked = strlen(list) - rest.size;
    }
    return true;
}

uint64_t cache_rules_ttl_ms(const char *list, struct varve_slice key)
{
    struct varve_slice rest = varve_slice_str(list);
    struct cache_rule rule, found = {0};
    while (cache_rules_take(&rest, &rule)) {
        if (rule.ttl_ms != 0 && rule.prefix.size > found.prefix.size &&
            slice_begins(key, rule.prefix))
            found = rule;
    }
    return found.ttl_ms;
}

uint64_t cache_rules_size(const char *list, struct varve_slice prefix)
{
    struct varve_slice rest = varve_slice_str(list);
    for (struct cache_rule rule; cache_rules_take(&rest, &rule);) {
        if (varve_slice_compare(rule.prefix, prefix) == 0)
            return rule.size_bytes;
    }
    return 0;
}

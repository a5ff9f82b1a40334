/*
 * Matching backtracks only to the most recent *. That is sufficient, and limits the comparisons to
 * the pattern's size times the text's.
 */
#include "service/resp/glob_pattern.h"

#include <string.h>

#define COMPARISON_BYTES 4u /* the work of comparing one byte of a pattern */

/* Returns whether `c` is in the class at the beginning of the pattern, such as [a-z] or [^ab]. Sets
 * `ret_size` to the length of the class. A class without its closing bracket ends with the pattern,
 * and a range may have its bounds in either order. */
static bool match_class(struct varve_slice pattern, uint8_t c, size_t *ret_size)
{
    const uint8_t *p = pattern.data;
    const bool is_negated = pattern.size > 1 && p[1] == '^';
    bool found = false;

    size_t at = is_negated ? 2 : 1;
    for (; at < pattern.size && p[at] != ']'; at++) {
        if (p[at] == '\\' && at + 1 < pattern.size)
            at++;
        uint8_t low = p[at], high = low;
        if (at + 2 < pattern.size && p[at + 1] == '-' && p[at + 2] != ']') {
            high = p[at + 2];
            at += 2;
        }
        found = found || (low <= high ? c >= low && c <= high : c >= high && c <= low);
    }

    *ret_size = at < pattern.size ? at + 1 : at;
    return found != is_negated;
}

/*
 * Returns whether `c` matches the first element of the pattern. Sets `ret_size` to the length of
 * that element.
 */
static bool match_one(struct varve_slice pattern, uint8_t c, size_t *ret_size)
{
    const uint8_t *p = pattern.data;
    if (p[0] == '[')
        return match_class(pattern, c, ret_size);
    if (p[0] == '\\' && pattern.size > 1) {
        *ret_size = 2;
        return p[1] == c;
    }
    *ret_size = 1;
    return p[0] == '?' || p[0] == c;
}

enum varve_status pattern_match(struct pattern_match *match, struct varve_slice pattern,
                                struct varve_slice text, struct work *work)
{
    struct pattern_match m = *match;
    *match = (struct pattern_match){0};

    /* A * first stands for nothing. After each mismatch it takes one more byte of the text, and the
     * rest of the pattern is tried again. */
    while (m.at < pattern.size || m.text_at < text.size) {
        struct varve_slice rest = varve_slice_of(pattern.data + m.at, pattern.size - m.at);
        size_t size = 1;
        if (rest.size > 0 && rest.data[0] == '*') {
            if (rest.size == 1)
                break; /* a final * matches the rest of the text */
            m.after_star = ++m.at;
            m.star_end = m.text_at;
        } else if (m.text_at == text.size) {
            return VARVE_NOT_FOUND;
        } else if (rest.size > 0 && match_one(rest, text.data[m.text_at], &size)) {
            m.at += size;
            m.text_at++;
        } else if (m.after_star > 0) { /* a mismatch: backtrack to the last * */
            m.at = m.after_star;
            m.text_at = ++m.star_end;
        } else {
            work_charge(work, size * COMPARISON_BYTES);
            return VARVE_NOT_FOUND;
        }
        work_charge(work, size * COMPARISON_BYTES);
        if (work_is_spent(work)) {
            *match = m;
            return work_pause(work, RETRY_BUDGET);
        }
    }
    return VARVE_OK;
}

struct varve_slice pattern_prefix(struct varve_slice pattern)
{
    size_t size = 0;
    while (size < pattern.size && memchr("*?[\\", pattern.data[size], 4) == NULL)
        size++;
    return varve_slice_of(pattern.data, size);
}

/* Lists and white space follow RFC 9110 section 5.6; a name or value is ASCII text. */
#include "service/message/header_text.h"

#include <string.h>
#include <strings.h>

bool header_value_is(struct varve_slice value, const char *text)
{
    return value.size == strlen(text) &&
           strncasecmp((const char *)value.data, text, value.size) == 0;
}

bool header_is_token(struct varve_slice s)
{
    static const bool in_token[256] = {
        ['!'] = true,         ['#' ... '\''] = true, ['*' ... '+'] = true,
        ['-' ... '.'] = true, ['0' ... '9'] = true,  ['A' ... 'Z'] = true,
        ['^' ... 'z'] = true, ['|'] = true,          ['~'] = true,
    };
    for (size_t i = 0; i < s.size; i++) {
        if (!in_token[s.data[i]])
            return false;
    }
    return s.size > 0;
}

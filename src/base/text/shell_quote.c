/* A word never contains a backslash, so it means the same in sh, zsh, fish, and `varve shell`, and
 * it survives the escaping of messages. */
#include "base/text/shell_quote.h"

#include <stdio.h>
#include <string.h>

#include "base/slice.h"
#include "base/text/log_escape.h"

#define UNQUOTED_CHARACTERS "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+,-./:@_"
#define QUOTED_APOSTROPHE "'\"'\"'"

const char *shell_quote(const char *text, const char *placeholder, char ret_word[SHELL_WORD_BYTES])
{
    const bool needs_quotes = text[0] == '\0' || text[strspn(text, UNQUOTED_CHARACTERS)] != '\0';
    const char *quote = needs_quotes ? "'" : "";
    size_t used =
        (size_t)snprintf(ret_word, SHELL_WORD_BYTES, "%s%s", quote, text[0] == '-' ? "./" : "");

    for (struct varve_slice rest = varve_slice_str(text); rest.size > 0;) {
        const size_t size = escape_plain_size(rest);
        if (size == 0 || rest.data[0] == '\\')
            return placeholder;

        const struct varve_slice piece = rest.data[0] == '\'' ? varve_slice_str(QUOTED_APOSTROPHE)
                                                              : varve_slice_of(rest.data, size);
        if (used + piece.size + strlen(quote) >= SHELL_WORD_BYTES)
            return placeholder;
        memcpy(ret_word + used, piece.data, piece.size);
        used += piece.size;
        rest = slice_skip(rest, size);
    }
    memcpy(ret_word + used, quote, strlen(quote) + 1);
    return ret_word;
}

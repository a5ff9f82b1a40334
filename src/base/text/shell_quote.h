/*
 * base/text/shell_quote.h: quotes paths and other user text in the commands that our messages tell
 * people to paste into a shell. Thread safe.
 */
#ifndef BASE_TEXT_SHELL_QUOTE_H
#define BASE_TEXT_SHELL_QUOTE_H

/* Small enough that no message is truncated inside a word, which would then name another path. */
#define SHELL_WORD_BYTES 384u

/* Returns `text` as a single shell word in `ret_word`, with quotes only if it needs them. Text that
 * begins with a dash gets "./" in front, so that a path doesn't become an option.
 *
 * Returns `placeholder`, such as "DIR", if the word is too long or contains a character that
 * messages escape (see log_escape.h), because the shell would take the escape literally. */
const char *shell_quote(const char *text, const char *placeholder, char ret_word[SHELL_WORD_BYTES]);

#endif

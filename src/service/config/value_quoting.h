/*
 * service/config/value_quoting.h: the syntax of a setting's value in a file, a variable or a flag.
 * It knows no individual setting.
 *
 *   data       the value itself
 *   "a b #1"   quotes around the whole value are removed
 *   'a\b'      everything between these quotes is literal
 *   data # x   a comment, in files only
 *
 * Text that other programs would expand (~, $HOME, \, %h) is refused outside of '...', because here
 * it would become part of the value. Thread safe.
 */
#ifndef SERVICE_CONFIG_VALUE_QUOTING_H
#define SERVICE_CONFIG_VALUE_QUOTING_H

#define CONFIG_TEXT_BYTES 512u   /* maximum length of a setting's text with its NUL */
#define CONFIG_VALUE_BYTES 8192u /* the same for lists of hosts or origins, the longest values */
#define CONFIG_REASON_BYTES 256u /* buffer size for the reason why a value is refused */

enum config_source { CONFIG_FROM_FILE, CONFIG_FROM_ENVIRONMENT, CONFIG_FROM_FLAG };

/*
 * Parses `text` into `ret_value` (CONFIG_VALUE_BYTES). If `text` is malformed, ambiguous or too
 * long, returns false and writes the reason to `ret_reason` (CONFIG_REASON_BYTES).
 */
bool config_value_read(const char *text, enum config_source source, char *ret_value,
                       char *ret_reason);

#define CONFIG_WRITTEN_BYTES (CONFIG_VALUE_BYTES + 2u)

/* Formats a value for a configuration file into `ret_text` (CONFIG_WRITTEN_BYTES), with quotes if
 * it needs them. */
void config_value_write(const char *value, char *ret_text);

#endif

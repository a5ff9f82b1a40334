/*
 * A path can contain nearly any character, so another program's syntax, such as quotes or a
 * trailing comment, could silently become part of the path. So ambiguous values are refused, and
 * '...' marks text that is meant literally.
 */
#include "service/config/value_quoting.h"
#include "base/macros.h"

#include <stdint.h>
#include <stdio.h>
#include <string.h>

#define BLANKS " \t"

static bool refuse(char *ret_reason, const char *reason)
{
    snprintf(ret_reason, CONFIG_REASON_BYTES, "%s", reason);
    return false;
}

static bool copy_value(const char *text, size_t size, char *ret_value, char *ret_reason)
{
    if (size >= CONFIG_VALUE_BYTES) {
        snprintf(ret_reason, CONFIG_REASON_BYTES, "it is longer than %u bytes",
                 CONFIG_VALUE_BYTES - 1);
        return false;
    }
    memcpy(ret_value, text, size);
    ret_value[size] = '\0';
    return true;
}

static bool is_name_start(char c)
{
    return (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || c == '_';
}

/* Finds a shell's ~, $NAME, ${NAME} and $(NAME), and the %h of a systemd unit. */
static bool has_expansion(const char *text)
{
    if (text[0] == '~' || (text[0] == '%' && is_name_start(text[1])))
        return true;
    for (const char *at = strchr(text, '$'); at != NULL; at = strchr(at + 1, '$')) {
        if (is_name_start(at[1]) || at[1] == '{' || at[1] == '(')
            return true;
    }
    return false;
}

/* U+2018 to U+201F: the quotes that word processors substitute. */
static bool is_curly_quote(const char *at)
{
    return memcmp(at, "\xe2\x80", 2) == 0 && (uint8_t)at[2] >= 0x98 && (uint8_t)at[2] <= 0x9f;
}

static bool has_typographic_characters(const char *text)
{
    size_t size = strlen(text);
    return (size >= 3 && (is_curly_quote(text) || is_curly_quote(text + size - 3))) ||
           strstr(text, "\xc2\xa0") != NULL; /* no-break space */
}

/* Refuses a value that is certainly a mistake, or that another program would read differently.
 * Returns false and writes the reason then. */
static bool check_unambiguous(const char *value, char *ret_reason)
{
    if (value[0] == '=')
        return refuse(ret_reason, "the value begins with '='; write only one '='");
    if (value[0] != '\0' && value[strlen(value) - 1] == ',')
        return refuse(ret_reason, "it ends with a comma");
    if (strchr(value, '\\') != NULL)
        return refuse(ret_reason,
                      "it contains a backslash, which neither escapes characters nor continues a "
                      "line here; if the value needs it, put the value in '...'");
    if (has_expansion(value))
        return refuse(ret_reason, "~, $ and % are not expanded here: write the full value, or put "
                                  "it in '...' if it is meant literally");
    if (has_typographic_characters(value))
        return refuse(ret_reason, "it has typographic quotes or no-break spaces: use plain ones, "
                                  "or put the value in '...' if they are part of it");
    return true;
}

/* Reads a value from `text`, which begins with a quote. Only a comment may follow the closing
 * quote, and only in a file. Returns false and writes the reason if the value is refused. */
static bool read_quoted(const char *text, enum config_source source, char *ret_value,
                        char *ret_reason)
{
    const char *end = strchr(text + 1, text[0]);
    if (end == NULL)
        return refuse(ret_reason, "its quote is not closed (a value cannot contain a ;)");
    size_t blanks = strspn(end + 1, BLANKS);
    bool is_comment = source == CONFIG_FROM_FILE && blanks > 0 && end[1 + blanks] == '#';
    if (end[1 + blanks] != '\0' && !is_comment)
        return refuse(
            ret_reason,
            "there is text after its closing quote; put one pair of quotes around the whole value");
    if (!copy_value(text + 1, (size_t)(end - text) - 1, ret_value, ret_reason))
        return false;

    /* Text in single quotes is meant literally, so it needs no further check. */
    return text[0] == '\'' || check_unambiguous(ret_value, ret_reason);
}

static bool is_blank(char c)
{
    return c == ' ' || c == '\t';
}

/* Returns the first # that begins the text or is next to a blank, or NULL if there is none. */
static const char *find_comment_mark(const char *text)
{
    const char *at = strchr(text, '#');
    while (at != NULL && at > text && !is_blank(at[-1]) && !is_blank(at[1]))
        at = strchr(at + 1, '#');
    return at;
}

/* Reads a value without quotes, and cuts off a trailing comment. Returns false and writes the
 * reason if the value could be understood in two ways. */
static bool read_plain(const char *text, enum config_source source, char *ret_value,
                       char *ret_reason)
{
    /* In a flag, a # is an ordinary character. In the file, it begins a comment if it has blanks on
     * both sides. */
    const char *mark = source != CONFIG_FROM_FLAG ? find_comment_mark(text) : NULL;
    size_t size = mark != NULL ? (size_t)(mark - text) : strlen(text);
    if (mark != NULL && source == CONFIG_FROM_ENVIRONMENT)
        return refuse(ret_reason,
                      "environment variables cannot have comments: remove the # and the text after "
                      "it; to keep the #, include quotes in the value: NAME='\"a # b\"'");
    if (mark != NULL) {
        const bool touches_value = size > 0 && !is_blank(mark[-1]);
        const bool touches_comment = mark[1] != '\0' && mark[1] != '#' && !is_blank(mark[1]);
        if (touches_value || touches_comment)
            return refuse(ret_reason, "it is ambiguous whether the # begins a comment: put quotes "
                                      "around the value, or spaces around the #");
        while (size > 0 && is_blank(text[size - 1]))
            size--;
    }
    if (!copy_value(text, size, ret_value, ret_reason))
        return false;

    /* A stray quote usually means that its partner is missing. */
    if (strchr(ret_value, '"') != NULL || (size > 0 && ret_value[size - 1] == '\''))
        return refuse(ret_reason, "it has a quote inside an unquoted value; put one pair of quotes "
                                  "around the whole value");
    return check_unambiguous(ret_value, ret_reason);
}

bool config_value_read(const char *text, enum config_source source, char *ret_value,
                       char *ret_reason)
{
    if (text[0] == '"' || text[0] == '\'')
        return read_quoted(text, source, ret_value, ret_reason);
    return read_plain(text, source, ret_value, ret_reason);
}

/*
 * Tries the value unquoted, then in single quotes, then in double quotes, until it reads back
 * unchanged. One form always works: if a value from config_value_read contains a single quote, it
 * contains no double quote and nothing else that needs single quoting.
 */
void config_value_write(const char *value, char *ret_text)
{
    static const char *const quotes[] = {"", "'", "\""};
    char back[CONFIG_VALUE_BYTES], reason[CONFIG_REASON_BYTES];
    for (size_t i = 0; i < ARRAY_COUNT(quotes); i++) {
        snprintf(ret_text, CONFIG_WRITTEN_BYTES, "%s%s%s", quotes[i], value, quotes[i]);
        if (config_value_read(ret_text, CONFIG_FROM_FILE, back, reason) && strcmp(back, value) == 0)
            return;
    }
}

/*
 * programs/cli/import/formula_escape.h: the apostrophe that keeps a spreadsheet from evaluating a
 * CSV cell. Export adds it, and import can remove it. Thread safe.
 */
#ifndef PROGRAMS_CLI_IMPORT_FORMULA_ESCAPE_H
#define PROGRAMS_CLI_IMPORT_FORMULA_ESCAPE_H

#include "base/slice.h"

#define FORMULA_ESCAPE '\''

/* Returns `text` without the bytes at its front that are in `skipped`. */
static inline struct varve_slice skip_any_of(struct varve_slice text, const char *skipped)
{
    while (text.size > 0 && memchr(skipped, text.data[0], strlen(skipped)) != NULL)
        text = slice_skip(text, 1);
    return text;
}

/* Returns whether a cell with this text needs the escape. That includes a formula after
 * apostrophes, so that the escape can be undone. A negative number doesn't need it. */
static inline bool formula_needs_escape(struct varve_slice text)
{
    /* Spreadsheets in East Asian locales also accept the full-width forms. */
    static const char *const starts[] = {"=",      "+",      "-",      "@",
                                         "\uff1d", "\uff0b", "\uff0d", "\uff20"};
    if (text.size > 1 && text.data[0] == '-' &&
        skip_any_of(slice_skip(text, 1), "0123456789.").size == 0)
        return false;

    text = skip_any_of(text, "' \t\r\n"); /* a spreadsheet may trim the cell */
    for (size_t i = 0; i < sizeof starts / sizeof *starts; i++) {
        if (slice_begins(text, varve_slice_str(starts[i])))
            return true;
    }
    return false;
}

#endif

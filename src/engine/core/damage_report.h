/*
 * engine/core/damage_report.h: tells the operator what is damaged and what is lost. It formats
 * findings, and writes reports to the store's folder lost/. Recovery, repair and the discarding of
 * tables all report this way.
 */
#ifndef ENGINE_CORE_DAMAGE_REPORT_H
#define ENGINE_CORE_DAMAGE_REPORT_H

#include "base/buf.h"
#include "engine/core/store_dir.h"

/* Damage in a file, and what is lost by it. */
struct finding {
    enum file_kind kind;
    uint64_t id;
    uint64_t offset, end_offset; /* the damaged bytes; equal if the place is unknown */
    const char *text;
    bool is_loss;
    bool is_doubt; /* a loss is possible but not certain; never set together with is_loss */
    /* Inclusive bounds on the lost data. */
    uint64_t first_revision, last_revision; /* UINT64_MAX: no upper bound */
    struct varve_slice first_key, last_key; /* user keys; empty: no bound */
};

/* Appends one line for the operator that says which file is damaged, where and how, and what is
 * lost. It ends with a NUL, but no line break. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status finding_describe(const struct finding *finding, struct buf *line);

/* Writes `text` to the file lost/NAME-ID.txt in the store's directory, and makes it durable. */
MUST_CHECK enum varve_status damage_report_write(const struct store_dir *home, const char *name,
                                                 uint64_t id, struct varve_slice text);

#endif

/* Only the mover's own writes count, so clients that outrun a backup do not stop a move. */
#include "shards/backup_pace.h"

#define PORTIONS_PER_KEPT_WAL 8u

void backup_reports_init(struct backup_reports *reports)
{
    *reports = (struct backup_reports){0};
    mutex_init(&reports->mu.lock);
}

void backup_reports_deinit(struct backup_reports *reports)
{
    mutex_deinit(&reports->mu.lock);
}

/* Returns the entry of `bucket`. If there is none, it takes over the one that is most out of date.
 */
static struct backup_report *find_entry_locked(struct backup_reports *reports, uint64_t bucket)
    REQUIRES(reports->mu.lock)
{
    struct backup_report *oldest = reports->mu.at;
    for (struct backup_report *each = oldest; each < reports->mu.at + BACKUP_SENDERS_MAX; each++) {
        if (each->bucket == bucket)
            return each;
        if (each->risen_ms < oldest->risen_ms)
            oldest = each;
    }
    *oldest = (struct backup_report){.bucket = bucket};
    return oldest;
}

void backup_reports_add(struct backup_reports *reports, uint64_t bucket, uint64_t revision,
                        uint64_t store_revision, uint64_t now_ms)
{
    mutex_lock(&reports->mu.lock);
    struct backup_report *report = find_entry_locked(reports, bucket);

    /* The backup of an idle store is at work too, although its revision cannot rise. */
    if (revision > report->revision || revision >= store_revision)
        report->risen_ms = now_ms;
    report->revision = revision;
    mutex_unlock(&reports->mu.lock);
}

bool backup_reports_lag(struct backup_reports *reports, uint64_t revision, uint64_t now_ms)
{
    bool lags = false;
    mutex_lock(&reports->mu.lock);
    for (unsigned i = 0; i < BACKUP_SENDERS_MAX; i++) {
        const struct backup_report *report = &reports->mu.at[i];
        lags |= report->risen_ms != 0 && now_ms < report->risen_ms + BACKUP_PATIENCE_MS &&
                report->revision < revision;
    }
    mutex_unlock(&reports->mu.lock);
    return lags;
}

void backup_pace_count(struct backup_pace *pace, uint64_t bytes, uint64_t revision,
                       uint64_t kept_bytes_max)
{
    pace->portion_bytes += bytes;
    if (pace->portion_bytes <= kept_bytes_max / PORTIONS_PER_KEPT_WAL)
        return;
    *pace = (struct backup_pace){.ended_revision = revision, .due_revision = pace->ended_revision};
}

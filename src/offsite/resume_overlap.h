/*
 * offsite/resume_overlap.h: checks that a server continues the changes in a bucket, by asking it
 * again for their last commit. "A store that was rolled back" in README.md explains the design. Not
 * thread safe.
 */
#ifndef OFFSITE_RESUME_OVERLAP_H
#define OFFSITE_RESUME_OVERLAP_H

#include "offsite/base_backup.h"

enum overlap_state {
    OVERLAP_NONE,      /* there is no commit to compare, so no later commit may be sent */
    OVERLAP_COMPARING, /* the feed repeats what the bucket has */
    OVERLAP_PASSED,    /* later commits may be sent */
    OVERLAP_DIFFERS,   /* the store was rolled back */
};

struct overlap {
    enum overlap_state state;
    uint64_t since, end;     /* the feed repeats the commits after `since`, up to `end` */
    uint64_t expected, seen; /* hashes of those commits, in the bucket and in the feed */
    /* Where the damaged changes end that overlap_read has met, or 0 if it has met none. */
    uint64_t damaged_revision;
};

/* Prepares the check that the server has not been rolled back since the bucket's last commit. Finds
 * the last commit of the changes that end at the revision `end`, and hashes it, so that it can be
 * compared with the server's commit of that revision. The state is then OVERLAP_COMPARING, or
 * OVERLAP_NONE if there is no such commit, or it is damaged. Damage is no failure: it sets
 * `damaged_revision`, and `ret_error` describes it. Fails like bucket_get. */
MUST_CHECK enum varve_status overlap_read(const struct catalog *catalog,
                                          const struct history *history, uint64_t end,
                                          struct overlap *ret_overlap,
                                          struct varve_error *ret_error);

/* Asks the server for the commit of its present revision, with which a new recovery window begins.
 * Appends its lines to the empty buffer `lines`, prepares `ret_overlap` to compare it, and returns
 * its time. Returns 0, with `lines` empty and the state OVERLAP_PASSED, if the server has dropped
 * that commit, if its revision has only jumped, or if the request fails. */
uint64_t overlap_fetch(struct varve_client *client, const struct server_position *server,
                       struct buf *lines, struct overlap *ret_overlap);

/* Hashes a change that the feed repeats, while the state is OVERLAP_COMPARING. The first change or
 * heartbeat that shows the feed to be past `end` sets the state to OVERLAP_PASSED or
 * OVERLAP_DIFFERS, so the server must have reached `end`. */
void overlap_compare(struct overlap *overlap, const struct varve_client_change *change);

/* How certain it is that a server continues a timeline; a later one is more certain. */
enum overlap_match {
    MATCH_NONE,     /* it does not, or it no longer has the changes that would show it */
    MATCH_POSITION, /* it has the changes after the timeline's end, but no commit to compare */
    MATCH_COMMIT,   /* it has the timeline's last commit */
};
/* Finds out whether the server's commits continue those in `timeline`, a folder of the bucket.
 * MATCH_COMMIT: it has the same last commit. MATCH_POSITION: no commit could be compared, but it
 * has the changes from the folder's end on. MATCH_NONE otherwise. Follows the server's change feed
 * on a connection of its own, which may take a second. Fails like bucket_get and
 * varve_client_follow. */
MUST_CHECK enum varve_status
overlap_probe(const struct catalog *catalog, const struct history *timeline,
              struct varve_client *client, const struct server_position *server,
              enum overlap_match *ret_match, struct varve_error *ret_error);

/* Extends the hash of a sequence of changes, which begins as 0. */
uint64_t change_hash_add(uint64_t hash, const struct varve_client_change *change);

#endif

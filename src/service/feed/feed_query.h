/*
 * service/feed/feed_query.h: the parameters of GET /changes: what is followed, from where, and in
 * which form. It does not access the store. Not thread safe.
 */
#ifndef SERVICE_FEED_FEED_QUERY_H
#define SERVICE_FEED_FEED_QUERY_H

#include <stdint.h>

#include "base/status.h"
#include "service/message/header_fields.h"
#include "service/scan/range_query.h"

enum feed_form {
    FEED_NDJSON,
    FEED_EVENTS, /* Server-Sent Events */
    FEED_POLL,   /* one JSON document */
};

struct feed_position {
    bool is_given, has_history;
    uint64_t history, revision;
};

struct feed_query {
    enum feed_form form;
    struct range_query range; /* owned: only the bounds, `keys_only` and `encoding` are used */
    bool one_key;             /* the range is only its `start` */
    struct feed_position since;
    bool initial;  /* without a position, the existing keys are sent first */
    bool physical; /* for a backup: all commits of the group, and its handovers */
    uint64_t heartbeat_s;
    uint64_t limit; /* lines of a long poll */
};

/* Reads the parameters of GET /changes, except `wait`. For Server-Sent Events it also reads the
 * header Last-Event-ID. On failure `ret_problem` is set. The bounds borrow from `query`. `ret_feed`
 * must be zeroed; deinit its range in any case. */
MUST_CHECK enum varve_status feed_query_parse(struct feed_query *ret_feed, struct query *query,
                                              const struct fields *fields, enum feed_form form,
                                              struct problem *ret_problem);

#endif

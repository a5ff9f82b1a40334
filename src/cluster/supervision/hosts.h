/*
 * cluster/supervision/hosts.h: the address of a machine, from which the URLs of its varved and of
 * its etcd follow, and the request GET /cluster to that varved. Thread safe.
 */
#ifndef CLUSTER_SUPERVISION_HOSTS_H
#define CLUSTER_SUPERVISION_HOSTS_H

#include <jansson.h>
#include <stdatomic.h>

#include "base/status.h"
#include "cluster/common/options.h"
#include "cluster/common/types.h"

#define HOST_NAME_BYTES 232u /* so that a URL fits CLUSTER_URL_BYTES */
#define HOSTS_MAX (2 * CLUSTER_MEMBERS_MAX)

struct host {
    char name[HOST_NAME_BYTES]; /* an IPv6 address has its brackets */
    unsigned port;              /* of varved */
};

/* A machine's ports, by their distance from that of varved. */
enum host_port_offset { HOST_VARVED = 0, HOST_ETCD_CLIENT = 100, HOST_ETCD_PEER = 200 };

/* Parses HOST, HOST:PORT or a URL. The port is 7070 by default, and must leave room for etcd's. */
bool host_parse(struct varve_slice text, struct host *ret_host);
/* Finds a member's host by its peer URL. False if that is not one that host_url writes. */
bool host_of_member(const struct cluster_member *member, struct host *ret_host);
/* Sets the name to an IP address, which has no brackets. */
void host_set_address(struct host *host, const char *address);
bool host_equals(const struct host *host, const struct host *other);
/* Writes the https URL of a port, and returns `ret_url`. */
const char *host_url(const struct host *host, enum host_port_offset port,
                     char ret_url[CLUSTER_URL_BYTES]);

struct hosts {
    size_t count;
    struct host at[HOSTS_MAX];
};
/* Does nothing if the host is there already, or the list is full. */
void hosts_add(struct hosts *hosts, const struct host *host);
/* Adds up to CLUSTER_MEMBERS_MAX hosts, which commas separate. False: the text is malformed. */
bool hosts_parse(struct hosts *hosts, const char *text);

/* What a varved says in GET /cluster. */
struct host_answer {
    json_t *view;                   /* the whole response; the caller releases it */
    uint64_t cluster_id, member_id; /* etcd's; 0: it is in no cluster */
    bool is_distrusted;             /* the request failed because its certificate was rejected */
};

/* Requests GET /cluster from the varved at `host`, with the credentials in `options`, and waits at
 * most a few seconds. `stop_requested` may be NULL. Fails like a request of the client library; the
 * answer is then zeroed, except for `is_distrusted`. */
MUST_CHECK enum varve_status host_ask(const struct cluster_options *options,
                                      const struct host *host, const atomic_bool *stop_requested,
                                      struct host_answer *ret_answer,
                                      struct varve_error *ret_error);

/* The same for a machine whose settings, and so its certificate, still have an earlier address.
 * This accepts the certificate of any node, by the name localhost that they all have. */
MUST_CHECK enum varve_status host_ask_moved(const struct cluster_options *options,
                                            const struct host *host,
                                            struct host_answer *ret_answer);

/* Returns the state of a member in the answer, such as "down"; NULL: it is not listed. Borrowed. */
const char *host_answer_member_state(const struct host_answer *answer, uint64_t member_id);

/* Returns whether the node that has answered has reached this member in the last `within_ms`. */
bool host_answer_has_reached(const struct host_answer *answer, uint64_t member_id,
                             uint64_t within_ms);

/* The member `name` of a JSON object, as a text or as an id in hexadecimal digits. "" or 0 if it
 * has none. */
const char *tree_text_at(const json_t *object, const char *name);
uint64_t tree_id_at(const json_t *object, const char *name);

#endif

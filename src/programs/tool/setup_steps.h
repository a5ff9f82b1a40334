/*
 * programs/tool/setup_steps.h: the steps that `secure`, and `cluster init`, `join` and `leave`
 * share: they choose new settings, restart varved with them, and wait until it is ready. A function
 * that fails sets job->error. Not thread safe.
 */
#ifndef PROGRAMS_TOOL_SETUP_STEPS_H
#define PROGRAMS_TOOL_SETUP_STEPS_H

#include "programs/tool/local_service.h"
#include "programs/tool/tool.h"
#include "secret/derived_credentials.h"

enum cluster_flag {
    CLUSTER_FLAG_NAME,
    CLUSTER_FLAG_ADDRESS,
    CLUSTER_FLAG_SECRET_FILE,
    CLUSTER_FLAG_TIMEOUT,
    CLUSTER_FLAG_AGAIN,
    CLUSTER_FLAG_YES,
    CLUSTER_FLAG_CLUSTER,
    CLUSTER_FLAG_CONFIG,
    CLUSTER_FLAG_HOSTS,
    CLUSTER_FLAG_ACCEPT_DATA_LOSS,
    CLUSTER_FLAG_FROM,
    CLUSTER_FLAG_UNTIL,
    CLUSTER_FLAG_HISTORY,
    CLUSTER_FLAG_ABOVE,
    CLUSTER_FLAG_KEY_FILE,
    CLUSTER_FLAG_COUNT
};

#define REFUSE(job, ...) error_set(&(job)->error, VARVE_INVALID, __VA_ARGS__)
#define GIVEN(job, flag) ((job)->values[CLUSTER_FLAG_##flag].given)
#define TEXT_OF(job, flag) ((job)->values[CLUSTER_FLAG_##flag].text)

/* One run of init, join, secure or leave. */
struct setup_job {
    const struct flag_value *values;
    struct local_service service;
    struct held_store store;       /* zeroed unless the command replaces the store */
    struct node_settings settings; /* what the machine is to become */
    struct membership membership;  /* zeroed if the machine has none of etcd's data */
    struct member_list last_list;  /* the saved members, even if etcd's data is gone */
    bool is_single;                /* the machine is to be a secure server without a cluster */
    bool has_new_secret;
    bool has_changed_store; /* so the earlier settings must not be restored */

    /* For requests to nodes. */
    struct credentials *credentials;
    struct cluster_options options;
    json_t *response; /* owned: the body of the last one, or NULL */
    struct varve_error error;
};

/* True if init or join has written the unit's settings. */
bool setup_has_made_node(const struct local_service *service);

/* True if the machine has a secret, other than that of a secure single server. */
bool setup_has_cluster_secret(const struct local_service *service);

/* Validates and copies the name of a node or cluster. `option` is where a user can give another. */
MUST_CHECK enum varve_status setup_copy_name(struct setup_job *job, const char *text,
                                             const char *option, char ret_name[CLUSTER_NAME_BYTES]);

/* Derives from the chosen secret the CA and the token with which this tool talks to nodes, and sets
 * job->options to use them. */
MUST_CHECK enum varve_status setup_derive_credentials(struct setup_job *job);

/* Begins each command: reads and checks the machine's current state, and chooses the address, the
 * names and the secret in job->settings. varved and its data stay as they are. */
MUST_CHECK enum varve_status setup_begin(struct setup_job *job, bool is_joining);

/* Refuses settings with which other machines could not reach varved at its address. */
MUST_CHECK enum varve_status setup_check_address(struct setup_job *job);

/* Refuses a machine that cannot run a member of etcd. `view` is as in etcd_check_version. */
MUST_CHECK enum varve_status setup_check_etcd(struct setup_job *job, const json_t *view);

/* Returns the address at which this tool reaches the varved of this machine. */
struct host setup_local_host(const struct setup_job *job);

/* Sends a request as the administrator. Returns 200 for any success, the HTTP status of a failure,
 * or 0 if there was no response. After a failure, job->error has the reason. */
long setup_send_request(struct setup_job *job, const struct host *host, const char *method,
                        const char *path);

/* After a failure, restores the earlier settings, unless the store has changed and no longer fits
 * them. Tells the operator which settings are in force. */
void setup_revert(struct setup_job *job);

/* Restarts varved with job->settings, and waits until it is ready. If varved rejects the settings,
 * reverts them. VARVE_BUSY: it is not ready after --timeout. */
MUST_CHECK enum varve_status setup_start_varved(struct setup_job *job, bool creates_cluster);

/* Ends a command: prints its failure, if any, after the words `what`, and frees the job's memory.
 * Returns the exit code. VARVE_BUSY means that the wait for varved has timed out. */
int setup_finish(struct setup_job *job, const char *what, enum varve_status status);

#endif

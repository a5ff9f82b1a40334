/*
 * secret/derived_credentials.h: the certificates, keys and tokens that a single server or a node
 * derives from the secret at its start. They are files in memory (memfd_create), so no key is ever
 * on a disk, and a full disk does not prevent a start. Their paths work in this process, and in a
 * child that inherits the descriptors. Immutable, and thread safe.
 */
#ifndef SECRET_DERIVED_CREDENTIALS_H
#define SECRET_DERIVED_CREDENTIALS_H

#include "secret/root_secret.h"

enum credential {
    CREDENTIAL_CERT, /* for the node's own ports */
    CREDENTIAL_KEY,
    CREDENTIAL_PEER_CA, /* the CAs of other nodes' certificates */
    CREDENTIAL_PEER_TOKEN,
    CREDENTIAL_ETCD_CA, /* this one and the next two are for etcd, and for its clients */
    CREDENTIAL_ETCD_CERT,
    CREDENTIAL_ETCD_KEY,
    CREDENTIAL_COUNT
};

struct credentials {
    int fds[CREDENTIAL_COUNT];
    char paths[CREDENTIAL_COUNT][32];
    struct buf token_lines; /* the derived tokens, in the form of a token file */
    uint64_t peer_ca_hash;  /* of that credential's text; it tells whether a CA has changed */
};

struct credentials_options {
    const char *cluster;
    const char *names;        /* of this machine besides localhost, separated by commas */
    const char *peer_ca_file; /* further CAs that nodes may use; "": none */
};

/* Derives a node's credentials from the secret, and writes each to a file in memory. Fails like
 * secret_issue and secret_file_read, and with VARVE_NO_FILES. Caller frees with
 * credentials_free. */
MUST_CHECK enum varve_status credentials_new(const struct secret *secret,
                                             const struct credentials_options *options,
                                             struct credentials **ret_credentials,
                                             struct varve_error *ret_error);
void credentials_free(struct credentials *credentials); /* accepts NULL */

#endif

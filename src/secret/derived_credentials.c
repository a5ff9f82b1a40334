/* All texts are made first, and then each is written to its file. */
#include "secret/derived_credentials.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <gnutls/crypto.h>

#include "base/hash.h"
#include "base/text/hex.h"
#include "os/secret_file.h"

#define CA_FILE_BYTES_MAX (1u << 20)
#define SHA256_BYTES 32u

/* Appends a token file's line, "NAME SCOPES sha256:DIGEST", for the token that is derived from this
 * line of the secret. The names for the second line end in "-2". */
static enum varve_status append_token_line(const struct secret *secret, size_t line,
                                           enum secret_token which, struct buf *out)
{
    char token[SECRET_TEXT_BYTES];
    uint8_t digest[SHA256_BYTES];
    secret_token(secret, line, which, token);
    /* Every GnuTLS has SHA-256, so only an allocation can fail. */
    if (gnutls_hash_fast(GNUTLS_DIG_SHA256, token, strlen(token), digest) != 0)
        return status_raise(VARVE_NO_MEMORY);

    char digits[2 * SHA256_BYTES + 1];
    hex_encode(digest, sizeof digest, digits);
    const bool is_admin = which == SECRET_TOKEN_ADMIN;
    return buf_append_format(out, "cluster-%s%s %s sha256:%s\n", is_admin ? "admin" : "peer",
                             line > 0 ? "-2" : "", is_admin ? "read,write,admin" : "peer", digits);
}

/* Writes the token that this node sends to its peers, and the lines of all that it accepts. */
static enum varve_status make_tokens(const struct secret *secret, struct buf *peer_token,
                                     struct buf *lines)
{
    char token[SECRET_TEXT_BYTES];
    secret_token(secret, 0, SECRET_TOKEN_PEER, token);
    RETURN_UNLESS_OK(buf_append_format(peer_token, "%s\n", token));
    for (size_t line = 0; line < secret->count; line++) {
        RETURN_UNLESS_OK(append_token_line(secret, line, SECRET_TOKEN_ADMIN, lines));
        RETURN_UNLESS_OK(append_token_line(secret, line, SECRET_TOKEN_PEER, lines));
    }
    return VARVE_OK;
}

/* Fills `texts` with this node's certificates for `names`, their keys and the trusted CAs, in PEM:
 * one set for HTTP and one for etcd. */
static enum varve_status make_certificates(const struct secret *secret,
                                           const struct credentials_options *options,
                                           const char *names, struct buf texts[CREDENTIAL_COUNT],
                                           struct varve_error *ret_error)
{
    /* For HTTP, which NULL selects. The operator's CAs are appended to those of the secret. */
    RETURN_UNLESS_OK(secret_issue(secret, NULL, names, &texts[CREDENTIAL_CERT],
                                  &texts[CREDENTIAL_KEY], ret_error));
    RETURN_UNLESS_OK(secret_append_cas(secret, NULL, &texts[CREDENTIAL_PEER_CA], ret_error));
    if (options->peer_ca_file[0] != '\0')
        RETURN_UNLESS_OK(secret_file_read(options->peer_ca_file, SECRET_FILE_ANY, CA_FILE_BYTES_MAX,
                                          &texts[CREDENTIAL_PEER_CA], ret_error));

    /* For etcd, which has a separate CA in each cluster. */
    RETURN_UNLESS_OK(secret_issue(secret, options->cluster, names, &texts[CREDENTIAL_ETCD_CERT],
                                  &texts[CREDENTIAL_ETCD_KEY], ret_error));
    return secret_append_cas(secret, options->cluster, &texts[CREDENTIAL_ETCD_CA], ret_error);
}

static enum varve_status make_memory_file(struct credentials *credentials, enum credential which,
                                          struct varve_slice text, struct varve_error *ret_error)
{
    const int fd = memfd_create("credential", MFD_CLOEXEC);
    credentials->fds[which] = fd;
    if (fd < 0 || fchmod(fd, 0600) != 0 || write(fd, text.data, text.size) != (ssize_t)text.size)
        return error_set(ret_error, status_of_errno(errno), "cannot create a file in memory: %s",
                         strerror(errno));
    snprintf(credentials->paths[which], sizeof credentials->paths[which], "/proc/self/fd/%d", fd);
    return VARVE_OK;
}

enum varve_status credentials_new(const struct secret *secret,
                                  const struct credentials_options *options,
                                  struct credentials **ret_credentials,
                                  struct varve_error *ret_error)
{
    struct buf texts[CREDENTIAL_COUNT] = {0};
    struct credentials *credentials = calloc(1, sizeof *credentials);
    if (credentials == NULL)
        return error_no_memory(ret_error);

    struct buf names = {0};
    enum varve_status status = VARVE_OK;
    if (buf_append_format(&names, "%s,localhost,127.0.0.1,::1", options->names) != VARVE_OK)
        status = error_no_memory(ret_error);
    else
        status = make_certificates(secret, options, (const char *)names.data, texts, ret_error);
    buf_deinit(&names);
    if (status == VARVE_OK &&
        make_tokens(secret, &texts[CREDENTIAL_PEER_TOKEN], &credentials->token_lines) != VARVE_OK)
        status = error_no_memory(ret_error);
    credentials->peer_ca_hash = hash_slice(buf_slice(&texts[CREDENTIAL_PEER_CA]));

    /* This loop also runs after a failure, to free the texts and mark the files as not open. */
    for (enum credential which = 0; which < CREDENTIAL_COUNT; which++) {
        credentials->fds[which] = -1;
        if (status == VARVE_OK)
            status = make_memory_file(credentials, which, buf_slice(&texts[which]), ret_error);
        buf_deinit(&texts[which]);
    }

    if (status != VARVE_OK) {
        credentials_free(credentials);
        return status;
    }
    *ret_credentials = credentials;
    return VARVE_OK;
}

void credentials_free(struct credentials *credentials)
{
    if (credentials == NULL)
        return;
    for (size_t i = 0; i < CREDENTIAL_COUNT; i++) {
        if (credentials->fds[i] >= 0)
            close(credentials->fds[i]);
    }
    buf_deinit(&credentials->token_lines);
    free(credentials);
}

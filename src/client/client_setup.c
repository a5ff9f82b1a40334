/* Opens, configures, copies, and closes a client. */
#include "client/client_setup.h"

#include <assert.h>
#include <ctype.h>
#include <stdlib.h>

#include "client/client_impl.h"
#include "client/shard_groups.h"

#define URL_DEFAULT "http://127.0.0.1:7070"
#define TIMEOUT_DEFAULT_MS 10000u
#define TOKEN_FILE_BYTES_MAX 4096u

/* Replaces the client's token by the one in the first line of `text`. `path` names the source of
 * the text in an error, and may be NULL. After a failure the client keeps its token. */
static enum varve_status client_set_token(struct varve_client *client, struct varve_slice text,
                                          const char *path, struct varve_error *ret_error)
{
    /* The token is a run of printable ASCII. Only white space may follow it in its line. */
    size_t size = 0;
    while (size < text.size && text.data[size] > ' ' && text.data[size] < 0x7f)
        size++;
    size_t end = size;
    while (end < text.size && text.data[end] != '\n' && isspace(text.data[end]))
        end++;
    if (size == 0 || (end < text.size && text.data[end] != '\n'))
        return error_set_path(
            ret_error, VARVE_INVALID, path,
            "the token's line must contain only the token (the server's token_file "
            "cannot be used here)");

    struct buf line = {0};
    if (buf_append_format(&line, "Authorization: Bearer %.*s", (int)size,
                          (const char *)text.data) != VARVE_OK)
        return error_no_memory(ret_error);
    buf_deinit(&client->http.authorization);
    client->http.authorization = line;
    return VARVE_OK;
}

enum varve_status client_read_token(struct varve_client *client, struct varve_error *ret_error)
{
    struct buf text = {0};
    enum varve_status status = secret_file_read(client->token_file, client->token_file_rule,
                                                TOKEN_FILE_BYTES_MAX, &text, ret_error);
    if (status == VARVE_OK)
        status = client_set_token(client, buf_slice(&text), client->token_file, ret_error);
    buf_deinit(&text);
    return status;
}

enum varve_status client_set_token_file(struct varve_client *client, const char *path,
                                        enum secret_file_rule rule, struct varve_error *ret_error)
{
    assert(client->token_file == NULL);
    client->token_file = strdup(path);
    client->token_file_rule = rule;
    return client->token_file != NULL ? VARVE_OK : error_no_memory(ret_error);
}

enum varve_status client_set_authorization(struct varve_client *client, struct varve_slice value)
{
    assert(client->http.authorization.size == 0);
    if (value.size == 0)
        return VARVE_OK;
    return buf_append_format(&client->http.authorization, "Authorization: %.*s", (int)value.size,
                             (const char *)value.data);
}

void client_confine_token(struct varve_client *client, const char *url)
{
    client->only_url = url;
    client->needs_forwarding = true;
}

void varve_client_options_init(struct varve_client_options *options)
{
    *options = (struct varve_client_options){
        .url = URL_DEFAULT,
        .timeout_ms = TIMEOUT_DEFAULT_MS,
        .retry = true,
    };
}

/* Creates a client without nodes or a token. Returns NULL if there is no memory. */
static struct varve_client *client_new(struct http_options options, bool retry)
{
    struct varve_client *client = calloc(1, sizeof *client);
    if (client == NULL)
        return NULL;

    client->nodes = &client->named;
    client->retry = retry;
    const bool has_ca_file = options.ca_file != NULL;
    if (has_ca_file)
        options.ca_file = client->ca_file = strdup(options.ca_file);
    if (!http_init(&client->http, options) || (has_ca_file && client->ca_file == NULL)) {
        varve_client_close(client);
        return NULL;
    }
    return client;
}

/* Gives a new client the token and the nodes in the options. */
static enum varve_status client_init(struct varve_client *client,
                                     const struct varve_client_options *options,
                                     struct varve_error *ret_error)
{
    /* The token comes first, because it decides which URLs are allowed. */
    if (options->token != NULL) {
        RETURN_UNLESS_OK(
            client_set_token(client, varve_slice_str(options->token), NULL, ret_error));
    } else if (options->token_file != NULL) {
        RETURN_UNLESS_OK(
            client_set_token_file(client, options->token_file, SECRET_FILE_PRIVATE, ret_error));
        RETURN_UNLESS_OK(client_read_token(client, ret_error));
    }
    return nodes_add(&client->named, client, options->url != NULL ? options->url : URL_DEFAULT,
                     ret_error);
}

enum varve_status varve_client_open(const struct varve_client_options *options,
                                    struct varve_client **ret_client, struct varve_error *ret_error)
{
    struct varve_client_options defaults;
    varve_client_options_init(&defaults);
    if (options == NULL)
        options = &defaults;
    const struct http_options http = {.timeout_ms = options->timeout_ms != 0 ? options->timeout_ms
                                                                             : TIMEOUT_DEFAULT_MS,
                                      .ca_file = options->ca_file,
                                      .insecure = options->insecure};
    struct varve_client *client = client_new(http, options->retry);
    if (client == NULL)
        return error_no_memory(ret_error);

    const enum varve_status status = client_init(client, options, ret_error);
    if (status == VARVE_OK)
        *ret_client = client;
    else
        varve_client_close(client);
    return status;
}

enum varve_status client_open_direct(const struct varve_client_options *options,
                                     const atomic_bool *stop_requested,
                                     struct varve_client **ret_client,
                                     struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(varve_client_open(options, ret_client, ret_error));
    (*ret_client)->http.options.is_direct = true;
    (*ret_client)->http.options.stop_requested = stop_requested;
    return VARVE_OK;
}

enum varve_status client_copy(struct varve_client *client, struct varve_client **ret_copy)
{
    const struct buf *authorization = &client->http.authorization;
    struct varve_client *copy = client_new(client->http.options, client->retry);
    if (copy == NULL || !nodes_assign(&copy->named, &client->named) ||
        (authorization->size > 0 &&
         buf_append_format(&copy->http.authorization, "%s", (const char *)authorization->data) !=
             VARVE_OK) ||
        (client->token_file != NULL &&
         client_set_token_file(copy, client->token_file, client->token_file_rule, NULL) !=
             VARVE_OK)) {
        varve_client_close(copy);
        return request_no_memory(client);
    }
    copy->http.options.stop_requested = NULL;
    copy->only_url = client->only_url;
    copy->needs_forwarding = client->needs_forwarding;
    *ret_copy = copy;
    return VARVE_OK;
}

void varve_client_close(struct varve_client *client)
{
    if (client == NULL)
        return;
    groups_forget(client);
    http_deinit(&client->http);
    nodes_deinit(&client->named);
    buf_deinit(&client->target);
    buf_deinit(&client->body);
    buf_deinit(&client->bytes);
    free(client->ca_file);
    free(client->token_file);
    free(client);
}

const struct varve_client_failure *varve_client_failure(const struct varve_client *client)
{
    return &client->failure;
}

struct http_options *client_http_options(struct varve_client *client)
{
    return &client->http.options;
}

bool client_set_retry(struct varve_client *client, bool retry)
{
    const bool previous = client->retry;
    client->retry = retry;
    return previous;
}

void client_set_keeps_base64(struct varve_client *client, bool keeps_base64)
{
    client->keeps_base64 = keeps_base64;
}

bool client_keeps_base64(const struct varve_client *client)
{
    return client->keeps_base64;
}

/* A forked child must not use the libcurl handle, and so the connections, of its parent. */
#include <sys/wait.h>
#include <unistd.h>

#include "client/request.h"
#include "suite.h"

/* Tries a request, which nobody receives, and returns the handle that it used. */
static CURL *handle_of_request(struct varve_client *client)
{
    const enum varve_status status = varve_client_delete(client, varve_slice_str("k"), NULL, NULL);
    return status == VARVE_UNREACHABLE ? client->curl : NULL;
}

TEST(a_child_gets_its_own_handle_once)
{
    const struct varve_client_options options = {.url = "http://127.0.0.1:1"};
    struct varve_client *client = NULL;
    ck_assert_int_eq(varve_client_open(&options, &client, NULL), VARVE_OK);
    CURL *inherited = handle_of_request(client);
    ck_assert_ptr_nonnull(inherited);

    const pid_t child = fork();
    if (child == 0) {
        CURL *own = handle_of_request(client);
        _exit(own != NULL && own != inherited && handle_of_request(client) == own ? 0 : 1);
    }

    int result = -1;
    ck_assert_int_eq(waitpid(child, &result, 0), child);
    ck_assert_int_eq(result, 0);
    ck_assert_ptr_eq(handle_of_request(client), inherited);
    varve_client_close(client);
}

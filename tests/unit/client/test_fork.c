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

/* With the parent's libcurl handle, both processes would write to the same connections. */
TEST(forked_child_gets_one_new_curl_handle_and_the_parent_keeps_its_own)
{
    const struct varve_client_options options = {.url = "http://127.0.0.1:1"}; /* no server */
    struct varve_client *client = NULL;
    ck_ok(varve_client_open(&options, &client, NULL));
    CURL *inherited = handle_of_request(client);
    ck_assert_ptr_nonnull(inherited);

    const pid_t child = fork();
    if (child == 0) {
        CURL *first = handle_of_request(client), *second = handle_of_request(client);
        _exit(first != NULL && first != inherited && second == first ? EXIT_SUCCESS : EXIT_FAILURE);
    }

    int child_status = -1;
    ck_assert_int_eq(waitpid(child, &child_status, 0), child);
    ck_assert_int_eq(child_status, EXIT_SUCCESS);
    ck_assert_ptr_eq(handle_of_request(client), inherited);
    varve_client_close(client);
}

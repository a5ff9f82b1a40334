/* A forked child must not use the libcurl handle, and so the connections, of its parent. */
#include <sys/wait.h>
#include <unistd.h>

#include "suite.h"
#include "transport/http.h"

/* Tries a request, which nobody receives, and returns the handle that it used. */
static void *handle_of_request(struct http *http)
{
    struct url url;
    struct http_request request = {.method = "GET"};
    if (url_parse(varve_slice_str("http://127.0.0.1:1"), &url, NULL) != VARVE_OK) /* no server */
        return NULL;
    return http_send(http, &url, "/", &request) == VARVE_UNREACHABLE ? http->curl : NULL;
}

/* With the parent's libcurl handle, both processes would write to the same connections. */
TEST(forked_child_gets_one_new_curl_handle_and_the_parent_keeps_its_own)
{
    struct http http;
    ck_assert(http_init(&http, (struct http_options){.timeout_ms = 10000}));
    void *inherited = handle_of_request(&http);
    ck_assert_ptr_nonnull(inherited);

    const pid_t child = fork();
    if (child == 0) {
        void *first = handle_of_request(&http), *second = handle_of_request(&http);
        _exit(first != NULL && first != inherited && second == first ? EXIT_SUCCESS : EXIT_FAILURE);
    }

    int child_status = -1;
    ck_assert_int_eq(waitpid(child, &child_status, 0), child);
    ck_assert_int_eq(child_status, EXIT_SUCCESS);
    ck_assert_ptr_eq(handle_of_request(&http), inherited);
    http_deinit(&http);
}

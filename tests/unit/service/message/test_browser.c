/* Tests the protection against cross-origin requests from browsers and against DNS rebinding. */
#include "service/message/access_control.h"

#include <stdio.h>

#include "service/config/config.h"
#include "support.h"

#define FIELDS_MAX 6
#define ACCEPTED 0 /* in place of a problem's code */

struct scene {
    struct service_config config;
    struct browser_request request;
    struct header headers[FIELDS_MAX];
    struct fields fields;
};

/* A request for "/kv/a" over TCP, to a server with default settings and no tokens. */
static void scene_init(struct scene *scene)
{
    memset(scene, 0, sizeof *scene);
    config_init(&scene->config);
    scene->request.config = &scene->config;
    scene->request.fields = &scene->fields;
    scene->request.target = varve_slice_str("/kv/a");
}

/* Runs browser_check on a NULL-terminated list of "Name: value" lines. Returns ACCEPTED if the
 * request is accepted, otherwise the problem code. */
static int check_headers(struct scene *scene, const char *const *lines)
{
    struct problem problem = {0};
    const size_t count = split_header_lines(lines, scene->headers, FIELDS_MAX);
    ck_ok(fields_read(scene->headers, count, &scene->fields, &problem));
    if (browser_check(&scene->request, &problem) == VARVE_OK)
        return ACCEPTED;
    int code = (int)problem.code;
    ck_assert_str_ne(problem.detail, "");
    problem_deinit(&problem);
    return code;
}
#define CHECK_HEADERS(scene, ...) check_headers(scene, LINES(__VA_ARGS__))

static int check_host(struct scene *scene, const char *host)
{
    char line[256];
    snprintf(line, sizeof line, "Host: %s", host);
    return CHECK_HEADERS(scene, line);
}

/* With DNS rebinding, a foreign page reaches the server under the attacker's host name. */
TEST(server_without_tokens_accepts_only_loopback_hosts)
{
    static const char *const loopback[] = {
        "localhost", "LOCALHOST:7070", "127.0.0.1:9", "[::1]:7070", "127.0.0.2", "localhost.:1",
        ""};
    static const char *const foreign[] = {"evil.example:7070", "localhost.evil.example",
                                          "127.0.0.1.nip.io",  "0.0.0.0:7070",
                                          "10.0.0.7",          "a.",
                                          "127.0.0.1.",        "db.example"};
    static const char *const malformed[] = {"localhost@evil.example", "localhost:x", "a b",
                                            "http://localhost",       "localhost/",  "::1"};
    struct scene scene;
    scene_init(&scene);

    for (size_t i = 0; i < COUNT_OF(loopback); i++)
        ck_assert_int_eq(check_host(&scene, loopback[i]), ACCEPTED);
    for (size_t i = 0; i < COUNT_OF(foreign); i++)
        ck_assert_int_eq(check_host(&scene, foreign[i]), PROBLEM_UNKNOWN_HOST);
    for (size_t i = 0; i < COUNT_OF(malformed); i++)
        ck_assert_int_eq(check_host(&scene, malformed[i]), PROBLEM_BAD_FRAMING);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "User-Agent: of HTTP/1.0"), ACCEPTED); /* no Host */
}

TEST(hosts_in_server_names_are_accepted_besides_loopback)
{
    struct scene scene;
    scene_init(&scene);
    snprintf(scene.config.server_names, sizeof scene.config.server_names, "db.example, a");

    ck_assert_int_eq(check_host(&scene, "DB.example:80"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "a"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "b.example"), PROBLEM_UNKNOWN_HOST);
    ck_assert_int_eq(check_host(&scene, "localhost"), ACCEPTED);
}

/* Whoever runs the local network can point such a name anywhere, and nothing reliably tells a
 * browser from another client. */
TEST(host_without_a_dot_has_to_be_listed_like_any_other)
{
    struct scene scene;
    scene_init(&scene);

    ck_assert_int_eq(check_host(&scene, "varve:7070"), PROBLEM_UNKNOWN_HOST);

    snprintf(scene.config.server_names, sizeof scene.config.server_names, "varve");
    ck_assert_int_eq(check_host(&scene, "varve:7070"), ACCEPTED);
}

TEST(a_node_accepts_the_name_in_its_peer_url)
{
    static const char *const urls[] = {"https://a.example:7070", "http://A.example.:1/"};
    for (size_t i = 0; i < COUNT_OF(urls); i++) {
        struct scene scene;
        scene_init(&scene);
        snprintf(scene.config.peer_url, sizeof scene.config.peer_url, "%s", urls[i]);

        ck_assert_int_eq(check_host(&scene, "a.example:7070"), ACCEPTED);

        /* That also holds if server_names restricts the hosts and does not list it. */
        scene.config.insecure = true;
        snprintf(scene.config.server_names, sizeof scene.config.server_names, "balancer.example");
        ck_assert_int_eq(check_host(&scene, "a.example:7070"), ACCEPTED);
        ck_assert_int_eq(check_host(&scene, "balancer.example"), ACCEPTED);
        ck_assert_int_eq(check_host(&scene, "a.example.evil.example"), PROBLEM_UNKNOWN_HOST);
    }
}

TEST(open_route_accepts_any_ip_address_but_no_foreign_name)
{
    struct scene scene;
    scene_init(&scene);
    scene.request.is_open = true; /* needs no token, like the health checks that probes call */

    ck_assert_int_eq(check_host(&scene, "10.0.0.7:7070"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "[fe80::7]"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
}

static const struct exposure {
    const char *name;
    bool insecure, has_tokens, is_local_socket;
} exposures[] = {
    {"insecure", .insecure = true},
    {"with tokens", .has_tokens = true},
    {"on a Unix socket", .is_local_socket = true},
};

TEST_EACH(insecure_or_protected_server_accepts_any_host_but_no_foreign_origin, how, exposures)
{
    struct scene scene;
    scene_init(&scene);
    scene.config.insecure = how->insecure;
    scene.request.has_tokens = how->has_tokens;
    scene.request.is_local_socket = how->is_local_socket;

    ck_assert_int_eq(check_host(&scene, "db.example"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "10.0.0.7"), ACCEPTED);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: db.example", "Origin: http://evil.example"),
                     PROBLEM_FOREIGN_ORIGIN);
}

TEST(server_names_restrict_the_hosts_of_an_insecure_server)
{
    struct scene scene;
    scene_init(&scene);
    scene.config.insecure = true;
    snprintf(scene.config.server_names, sizeof scene.config.server_names, "db.example");

    ck_assert_int_eq(check_host(&scene, "db.example"), ACCEPTED);
    ck_assert_int_eq(check_host(&scene, "10.0.0.7"), ACCEPTED); /* DNS rebinding needs a name */
    ck_assert_int_eq(check_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
}

/* The names are there for the certificate, and a proxy passes on a Host that is not among them. */
TEST(server_names_restrict_only_the_anonymous_reads_of_a_server_with_tokens)
{
    struct scene scene;
    struct problem problem = {0};
    scene_init(&scene);
    scene.request.has_tokens = true;
    snprintf(scene.config.server_names, sizeof scene.config.server_names, "varve");

    ck_assert_int_eq(check_host(&scene, "kv.example"), ACCEPTED);

    scene.headers[0] = (struct header){varve_slice_str("Host"), varve_slice_str("kv.example")};
    ck_assert_int_ne(browser_check_anonymous(&scene.request, &problem), VARVE_OK);
    ck_assert_int_eq(problem.code, PROBLEM_UNAUTHORIZED);
    problem_deinit(&problem);
}

TEST(host_of_an_absolute_target_must_equal_the_host_field_and_be_known)
{
    static const struct {
        const char *target;
        int code;
    } cases[] = {
        {"http://localhost:7070/kv/a", ACCEPTED},
        {"HTTP://LocalHost:7070", ACCEPTED},
        {"http://localhost/kv/a", PROBLEM_BAD_FRAMING},
        {"http://evil.example:7070/kv/a", PROBLEM_BAD_FRAMING},
        {"http://localhost:7070@evil.example/", PROBLEM_BAD_FRAMING},
        {"http:///kv/a", PROBLEM_BAD_FRAMING},
        {"http://", PROBLEM_BAD_FRAMING},
    };
    struct scene scene;
    scene_init(&scene);

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        scene.request.target = varve_slice_str(cases[i].target);
        ck_assert_int_eq(check_host(&scene, "localhost:7070"), cases[i].code);
    }

    /* A foreign host is refused if the field agrees with it, and if there is no field. */
    scene.request.target = varve_slice_str("http://evil.example/");
    ck_assert_int_eq(check_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "User-Agent: of HTTP/1.0"), PROBLEM_UNKNOWN_HOST);
}

static int check_host_and_origin(struct scene *scene, const char *host, const char *origin)
{
    char lines[2][256];
    snprintf(lines[0], sizeof lines[0], "Host: %s", host);
    snprintf(lines[1], sizeof lines[1], "Origin: %s", origin);
    return CHECK_HEADERS(scene, lines[0], lines[1]);
}

TEST(origin_must_have_the_host_and_port_of_the_request)
{
    static const char *const foreign[] = {
        "http://evil.example",
        "null",
        "",
        "http://localhost",
        "http://localhost:70700",
        "http://localhost:3000",
        "http://localhost.:7070",
        "http://127.0.0.1:7070",
        "http://localhost:7070/",
        "http://localhost:7070@evil.example",
        "http://localhost:7070.evil.example",
        "ftp://localhost:7070",
        "localhost:7070",
        "http://localhost:7070, http://evil.example",
        "http://localhost:7070 http://evil.example",
    };
    struct scene scene;
    scene_init(&scene);

    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:7070", "http://localhost:7070"),
                     ACCEPTED);
    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:7070", "https://LOCALHOST:7070"),
                     ACCEPTED);
    ck_assert_int_eq(check_host_and_origin(&scene, "localhost", "http://localhost"), ACCEPTED);
    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:443", "https://localhost"), ACCEPTED);
    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:443", "http://localhost"),
                     PROBLEM_FOREIGN_ORIGIN);
    for (size_t i = 0; i < COUNT_OF(foreign); i++)
        ck_assert_msg(check_host_and_origin(&scene, "localhost:7070", foreign[i]) ==
                          PROBLEM_FOREIGN_ORIGIN,
                      "%s", foreign[i]);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Origin: http://localhost"),
                     PROBLEM_FOREIGN_ORIGIN); /* no Host */
}

TEST(origin_in_cors_origins_is_accepted_but_only_with_a_known_host)
{
    struct scene scene;
    scene_init(&scene);
    snprintf(scene.config.cors_origins, sizeof scene.config.cors_origins, "http://localhost:3000");

    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:7070", "http://localhost:3000"),
                     ACCEPTED);
    ck_assert_int_eq(check_host_and_origin(&scene, "evil.example", "http://localhost:3000"),
                     PROBLEM_UNKNOWN_HOST);
}

/* Anybody who can modify HTTP traffic could forge a page with that origin. */
TEST(server_with_tls_refuses_its_own_origin_in_plain_http)
{
    struct scene scene;
    scene_init(&scene);
    snprintf(scene.config.tls_cert_file, sizeof scene.config.tls_cert_file, "a");

    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:7070", "http://localhost:7070"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(check_host_and_origin(&scene, "localhost:7070", "https://localhost:7070"),
                     ACCEPTED);
}

/* Browsers send Sec-Fetch-Site even where they send no Origin, such as for an image. */
TEST(request_that_the_browser_marks_as_from_another_origin_is_refused)
{
    struct scene scene;
    scene_init(&scene);

    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Sec-Fetch-Site: none"), ACCEPTED);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Sec-Fetch-Site: same-origin"),
                     ACCEPTED);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Sec-Fetch-Site: cross-site"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Sec-Fetch-Site: same-site"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Origin: http://localhost",
                                   "Sec-Fetch-Site: cross-site"),
                     PROBLEM_FOREIGN_ORIGIN);
}

TEST(cross_site_request_is_accepted_only_with_an_origin_in_cors_origins)
{
    struct scene scene;
    scene_init(&scene);
    snprintf(scene.config.cors_origins, sizeof scene.config.cors_origins, "http://a");

    ck_assert_int_eq(
        CHECK_HEADERS(&scene, "Host: localhost", "Origin: http://a", "Sec-Fetch-Site: cross-site"),
        ACCEPTED);
    ck_assert_int_eq(CHECK_HEADERS(&scene, "Host: localhost", "Sec-Fetch-Site: cross-site"),
                     PROBLEM_FOREIGN_ORIGIN);
}

TEST(server_names_and_cors_origins_are_validated_and_reloadable)
{
    static const struct {
        const char *name, *text, *kept; /* `kept` is NULL if the text is rejected */
    } cases[] = {
        {"server_names", "db.example, a", "db.example, a"},
        {"server_names", "none", ""},
        {"server_names", "db.example:80", NULL},
        {"server_names", "", NULL},
        {"cors_origins", "https://a,http://b:1", "https://a,http://b:1"},
        {"cors_origins", "none", ""},
        {"cors_origins", "*", NULL},
        {"cors_origins", "https://a/", NULL},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct service_config config;
        char reason[CONFIG_REASON_BYTES] = "";
        const struct config_field *field = config_field_find(cases[i].name);
        config_init(&config);

        bool taken = config_field_set(field, &config, cases[i].text, reason);

        ck_assert_msg(taken == (cases[i].kept != NULL), "%s: %s", cases[i].text, reason);
        if (taken)
            ck_assert_str_eq((const char *)&config + field->offset, cases[i].kept);
        ck_assert(config_field_reloads(field));
    }
}

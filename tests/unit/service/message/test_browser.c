/* Tests the protection against cross-origin requests from browsers and against DNS rebinding. */
#include "service/message/access.h"

#include <stdio.h>

#include "service/config/config.h"
#include "support.h"

#define FIELDS_MAX 6

struct scene {
    struct service_config config;
    struct browser_request request;
    struct header headers[FIELDS_MAX];
    struct fields fields;
};

static void scene_init(struct scene *scene)
{
    memset(scene, 0, sizeof *scene);
    config_init(&scene->config);
    scene->request.config = &scene->config;
    scene->request.fields = &scene->fields;
    scene->request.target = varve_slice_str("/kv/a");
}

/* Runs browser_check on a NULL-terminated list of "Name: value" lines. Returns 0 if the request is
 * accepted, otherwise the problem code. */
static int judge(struct scene *scene, const char *const *lines)
{
    struct problem problem = {0};
    size_t count = 0;
    for (; lines[count] != NULL; count++) {
        ck_assert_uint_lt(count, FIELDS_MAX);
        const char *mark = strstr(lines[count], ": ");
        ck_assert_ptr_nonnull(mark);
        scene->headers[count].name = varve_slice_of(lines[count], (size_t)(mark - lines[count]));
        scene->headers[count].value = varve_slice_str(mark + 2);
    }
    ck_ok(fields_read(scene->headers, count, &scene->fields, &problem));
    if (browser_check(&scene->request, &problem) == VARVE_OK)
        return 0;
    int code = (int)problem.code;
    ck_assert_str_ne(problem.detail, "");
    problem_deinit(&problem);
    return code;
}
#define JUDGE(scene, ...) judge(scene, (const char *const[]){__VA_ARGS__, NULL})

static int judge_host(struct scene *scene, const char *host)
{
    char line[256];
    snprintf(line, sizeof line, "Host: %s", host);
    return JUDGE(scene, line);
}

TEST(hosts_of_a_server_without_tokens)
{
    static const char *const good[] = {
        "localhost", "LOCALHOST:7070", "127.0.0.1:9", "[::1]:7070", "127.0.0.2", "localhost.:1",
        ""};
    static const char *const strange[] = {"evil.example:7070", "localhost.evil.example",
                                          "127.0.0.1.nip.io",  "0.0.0.0:7070",
                                          "10.0.0.7",          "a.",
                                          "127.0.0.1.",        "db.example"};
    static const char *const malformed[] = {"localhost@evil.example", "localhost:x", "a b",
                                            "http://localhost",       "localhost/",  "::1"};
    struct scene scene;
    scene_init(&scene);
    for (size_t i = 0; i < COUNT_OF(good); i++)
        ck_assert_int_eq(judge_host(&scene, good[i]), 0);
    for (size_t i = 0; i < COUNT_OF(strange); i++)
        ck_assert_int_eq(judge_host(&scene, strange[i]), PROBLEM_UNKNOWN_HOST);
    for (size_t i = 0; i < COUNT_OF(malformed); i++)
        ck_assert_int_eq(judge_host(&scene, malformed[i]), PROBLEM_BAD_FRAMING);
    ck_assert_int_eq(JUDGE(&scene, "User-Agent: of HTTP/1.0"), 0);

    snprintf(scene.config.server_names, sizeof scene.config.server_names, "db.example, a");
    ck_assert_int_eq(judge_host(&scene, "DB.example:80"), 0);
    ck_assert_int_eq(judge_host(&scene, "a"), 0);
    ck_assert_int_eq(judge_host(&scene, "b.example"), PROBLEM_UNKNOWN_HOST);
    ck_assert_int_eq(judge_host(&scene, "localhost"), 0);
}

TEST(names_of_the_local_network)
{
    static const char *const of_browsers[] = {"Accept-Encoding: gzip, deflate",
                                              "Accept-Language: de", "Origin: http://varve:7070",
                                              "Sec-Fetch-Site: same-origin"};
    struct scene scene;
    scene_init(&scene);
    ck_assert_int_eq(JUDGE(&scene, "Host: varve:7070", "User-Agent: x", "Accept: */*"), 0);
    for (size_t i = 0; i < COUNT_OF(of_browsers); i++)
        ck_assert_int_eq(JUDGE(&scene, "Host: varve:7070", of_browsers[i]), PROBLEM_UNKNOWN_HOST);
    snprintf(scene.config.server_names, sizeof scene.config.server_names, "varve");
    ck_assert_int_eq(JUDGE(&scene, "Host: varve:7070", of_browsers[0]), 0);
}

TEST(a_node_accepts_the_name_in_its_peer_url)
{
    static const char *const urls[] = {"https://a.example:7070", "http://A.example.:1/"};
    for (size_t i = 0; i < COUNT_OF(urls); i++) {
        struct scene scene;
        scene_init(&scene);
        snprintf(scene.config.peer_url, sizeof scene.config.peer_url, "%s", urls[i]);
        ck_assert_int_eq(judge_host(&scene, "a.example:7070"), 0);

        scene.request.has_tokens = true;
        snprintf(scene.config.server_names, sizeof scene.config.server_names, "balancer.example");
        ck_assert_int_eq(judge_host(&scene, "a.example:7070"), 0);
        ck_assert_int_eq(judge_host(&scene, "balancer.example"), 0);
        ck_assert_int_eq(judge_host(&scene, "a.example.evil.example"), PROBLEM_UNKNOWN_HOST);
    }
}

TEST(probes_name_an_address)
{
    struct scene scene;
    scene_init(&scene);
    scene.request.is_open = true;
    ck_assert_int_eq(judge_host(&scene, "10.0.0.7:7070"), 0);
    ck_assert_int_eq(judge_host(&scene, "[fe80::7]"), 0);
    ck_assert_int_eq(judge_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
}

TEST(any_host_is_accepted)
{
    struct scene scene;
    for (int way = 0; way < 3; way++) {
        scene_init(&scene);
        scene.config.insecure = way == 0;
        scene.request.has_tokens = way == 1;
        scene.request.is_local_socket = way == 2;
        ck_assert_int_eq(judge_host(&scene, "db.example"), 0);
        ck_assert_int_eq(judge_host(&scene, "10.0.0.7"), 0);
        ck_assert_int_eq(JUDGE(&scene, "Host: db.example", "Origin: http://evil.example"),
                         PROBLEM_FOREIGN_ORIGIN);
        if (way == 2)
            continue;
        snprintf(scene.config.server_names, sizeof scene.config.server_names, "db.example");
        ck_assert_int_eq(judge_host(&scene, "db.example"), 0);
        /* An unlisted IP address is accepted, because DNS rebinding needs a host name. */
        ck_assert_int_eq(judge_host(&scene, "10.0.0.7"), 0);
        ck_assert_int_eq(judge_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
    }
}

TEST(absolute_targets)
{
    static const struct {
        const char *target;
        int code;
    } cases[] = {
        {"http://localhost:7070/kv/a", 0},
        {"HTTP://LocalHost:7070", 0},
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
        ck_assert_int_eq(judge_host(&scene, "localhost:7070"), cases[i].code);
    }
    scene.request.target = varve_slice_str("http://evil.example/");
    ck_assert_int_eq(judge_host(&scene, "evil.example"), PROBLEM_UNKNOWN_HOST);
    ck_assert_int_eq(JUDGE(&scene, "User-Agent: of HTTP/1.0"), PROBLEM_UNKNOWN_HOST);
}

static int judge_origin(struct scene *scene, const char *host, const char *origin)
{
    char lines[2][256];
    snprintf(lines[0], sizeof lines[0], "Host: %s", host);
    snprintf(lines[1], sizeof lines[1], "Origin: %s", origin);
    return JUDGE(scene, lines[0], lines[1]);
}

TEST(origins)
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
    ck_assert_int_eq(judge_origin(&scene, "localhost:7070", "http://localhost:7070"), 0);
    ck_assert_int_eq(judge_origin(&scene, "localhost:7070", "https://LOCALHOST:7070"), 0);
    ck_assert_int_eq(judge_origin(&scene, "localhost", "http://localhost"), 0);
    ck_assert_int_eq(judge_origin(&scene, "localhost:443", "https://localhost"), 0);
    ck_assert_int_eq(judge_origin(&scene, "localhost:443", "http://localhost"),
                     PROBLEM_FOREIGN_ORIGIN);
    for (size_t i = 0; i < COUNT_OF(foreign); i++)
        ck_assert_msg(judge_origin(&scene, "localhost:7070", foreign[i]) == PROBLEM_FOREIGN_ORIGIN,
                      "%s", foreign[i]);
    ck_assert_int_eq(JUDGE(&scene, "Origin: http://localhost"), PROBLEM_FOREIGN_ORIGIN);

    snprintf(scene.config.cors_origins, sizeof scene.config.cors_origins, "http://localhost:3000");
    ck_assert_int_eq(judge_origin(&scene, "localhost:7070", "http://localhost:3000"), 0);
    ck_assert_int_eq(judge_origin(&scene, "evil.example", "http://localhost:3000"),
                     PROBLEM_UNKNOWN_HOST);

    /* A server with TLS must reject its own plain-HTTP origin: anybody who can modify HTTP traffic
     * could forge a page with that origin. */
    snprintf(scene.config.tls_cert_file, sizeof scene.config.tls_cert_file, "a");
    ck_assert_int_eq(judge_origin(&scene, "localhost:7070", "http://localhost:7070"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(judge_origin(&scene, "localhost:7070", "https://localhost:7070"), 0);
}

TEST(sites)
{
    struct scene scene;
    scene_init(&scene);
    ck_assert_int_eq(JUDGE(&scene, "Host: localhost", "Sec-Fetch-Site: none"), 0);
    ck_assert_int_eq(JUDGE(&scene, "Host: localhost", "Sec-Fetch-Site: same-origin"), 0);
    ck_assert_int_eq(JUDGE(&scene, "Host: localhost", "Sec-Fetch-Site: cross-site"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(JUDGE(&scene, "Host: localhost", "Sec-Fetch-Site: same-site"),
                     PROBLEM_FOREIGN_ORIGIN);
    ck_assert_int_eq(
        JUDGE(&scene, "Host: localhost", "Origin: http://localhost", "Sec-Fetch-Site: cross-site"),
        PROBLEM_FOREIGN_ORIGIN);
    snprintf(scene.config.cors_origins, sizeof scene.config.cors_origins, "http://a");
    ck_assert_int_eq(
        JUDGE(&scene, "Host: localhost", "Origin: http://a", "Sec-Fetch-Site: cross-site"), 0);
    ck_assert_int_eq(JUDGE(&scene, "Host: localhost", "Sec-Fetch-Site: cross-site"),
                     PROBLEM_FOREIGN_ORIGIN);
}

TEST(settings)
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

/* Unknown setting names: suggestions for typos, and variables that Kubernetes sets. */
#include "service/config/name.h"

#include "support.h"

#define ENV(...) ((char *const[]){__VA_ARGS__, NULL})

TEST(suggestions_for_typos)
{
    static const struct {
        const char *name, *meant;
    } cases[] = {
        {"log_levle", "log_level"},
        {"LOG-LEVEL", "log_level"},
        {"VARVE_DATA_DIR", "data_dir"},
        {"datadir", "data_dir"},
        {"--data_dri", "data_dir"},
        {"idle_timeout", "idle_timeout_ms"},
        {"colour", NULL},
        {"port", NULL},
        {"ab", NULL},
        {"", NULL},
        {"a_name_that_is_longer_than_that_of_any_setting_could_ever_come_to_be", NULL},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        const char *near = config_name_resembling(cases[i].name);
        ck_assert_msg((near == NULL) == (cases[i].meant == NULL), "%s: %s", cases[i].name,
                      near != NULL ? near : "nothing");
        if (near != NULL)
            ck_assert_str_eq(near, cases[i].meant);
    }
}

/* The variables that Kubernetes sets for Services, with various names, ports and address
 * families. */
TEST(service_links)
{
    char *const environment[] = {
        "VARVE_SERVICE_HOST=10.96.0.17",
        "VARVE_SERVICE_PORT=7070",
        "VARVE_SERVICE_PORT_HTTP=7070",
        "VARVE_PORT=tcp://10.96.0.17:7070",
        "VARVE_PORT_7070_TCP=tcp://10.96.0.17:7070",
        "VARVE_PORT_7070_TCP_PROTO=tcp",
        "VARVE_PORT_7070_TCP_PORT=7070",
        "VARVE_PORT_7070_TCP_ADDR=10.96.0.17",
        "VARVE_DB_2_SERVICE_HOST=fd00::17",
        "VARVE_DB_2_SERVICE_PORT=53",
        "VARVE_DB_2_PORT=udp://[fd00::17]:53",
        "VARVE_DB_2_PORT_53_UDP=udp://[fd00::17]:53",
        "VARVE_DB_2_PORT_53_UDP_PROTO=udp",
        "VARVE_DB_2_PORT_53_UDP_PORT=53",
        "VARVE_DB_2_PORT_53_UDP_ADDR=fd00::17",
        "VARVE_PORT_SERVICE_PORT_SERVICE_HOST=10.0.0.1",
        "VARVE_PORT_SERVICE_PORT_SERVICE_PORT=1",
        "VARVE_PORT_SERVICE_PORT_PORT=sctp://10.0.0.1:1",
        "VARVE_PORT_SERVICE_PORT_PORT_1_SCTP_PROTO=sctp",
        NULL,
    };
    for (size_t i = 0; environment[i] != NULL; i++)
        ck_assert_msg(config_name_is_service_link(environment[i], environment), "%s",
                      environment[i]);
}

/* Variables that a user may have set by mistake are not taken for those that Kubernetes sets. */
TEST(no_service_links)
{
    char *const environment[] = {
        "VARVE_PORT=7070",
        "VARVE_PORT=",
        "VARVE_PORT",
        "VARVE_PORT=tcp://",
        "VARVE_PORT=tcp://10.0.0.1",
        "VARVE_PORT=http://10.0.0.1:80",
        "VARVE_PORT=tcp://varve:80",
        "VARVE_LISTEN_PORT=7070",
        "VARVE_SERVICE_PORT=7070", /* there is no valid VARVE_SERVICE_HOST */
        "VARVE_SERVICE_HOST=example.com",
        "VARVE_SERVICE_HOST=",
        "VARVE_PORT_7070_TCP=7070",
        "VARVE_PORT_7070_TCP_SIZE=7070",
        "VARVE_PORT_7070=7070",
        "VARVE_PORT_TCP=tcp://10.0.0.1:1",
        "VARVE_PORTS=tcp://10.0.0.1:1",
        "VARVE_LOG_LEVLE=debug",
        "VARVE_LOG_LEVLE=_PORT=tcp://10.0.0.1:1",
        NULL,
    };
    for (size_t i = 0; environment[i] != NULL; i++)
        ck_assert_msg(!config_name_is_service_link(environment[i], environment), "%s",
                      environment[i]);
}

/* Settings: all sources, their precedence, and the error texts. */
#include "service/config/config.h"

#include <ctype.h>
#include <errno.h>
#include <stdio.h>

#include "service/config/cache_rules.h"
#include "sizes.h"
#include "support.h"
#include "tmpdir.h"

#define ARGS(...) ((char *const[]){"varved", __VA_ARGS__, NULL})
#define NO_ARGS ((char *const[]){"varved", NULL})
#define NO_ENV NULL
#define ENV(...) ((char *const[]){__VA_ARGS__, NULL})

static enum varve_status load(struct service_config *ret_config, char *const *arguments,
                              char *const *environment, enum config_action *ret_action,
                              struct varve_error *ret_error)
{
    int count = 0;
    while (arguments[count] != NULL)
        count++;
    return config_load(ret_config, count, arguments, environment, ret_action, ret_error);
}

static enum config_action ck_load(struct service_config *ret_config, char *const *arguments,
                                  char *const *environment)
{
    struct varve_error error = {0};
    enum config_action action = CONFIG_RUN;
    enum varve_status status = load(ret_config, arguments, environment, &action, &error);
    ck_assert_msg(status == VARVE_OK, "%s: %s", error.path, error.text);
    return action;
}

/* Checks that loading fails with an error that mentions `word`, and leaves the result untouched. */
static void ck_load_refused(char *const *arguments, char *const *environment, const char *word)
{
    struct service_config config = {0};
    struct varve_error error = {0};
    enum config_action action = CONFIG_RUN;
    enum varve_status status = load(&config, arguments, environment, &action, &error);
    ck_assert_msg(status == VARVE_INVALID, "%s is accepted", word);
    ck_assert_msg(strstr(error.text, word) != NULL, "\"%s\" does not mention \"%s\"", error.text,
                  word);
    ck_assert_uint_eq(config.http_threads + config.listen_port, 0);
    ck_status(load(&config, arguments, environment, &action, NULL), VARVE_INVALID);
}

/* Writes `content` to varved.conf in `dir`. Returns the path, in a buffer that tmpdir_path
 * reuses. */
static char *write_config_file(const struct tmpdir *dir, const void *content, size_t size)
{
    char *path = (char *)tmpdir_path(dir, "varved.conf");
    FILE *file = fopen(path, "w");
    ck_assert_ptr_nonnull(file);
    ck_assert_uint_eq(fwrite(content, 1, size, file), size);
    ck_assert_int_eq(fclose(file), 0);
    return path;
}

static void ck_file_refused(struct varve_slice content, const char *word)
{
    struct tmpdir dir = {0};
    struct service_config config = {0};
    struct varve_error error = {0};
    enum config_action action = CONFIG_RUN;
    tmpdir_make(&dir);
    char *path = write_config_file(&dir, content.data, content.size);
    enum varve_status status = load(&config, ARGS("--config", path), NULL, &action, &error);
    ck_assert_msg(status == VARVE_INVALID, "%.*s is accepted", (int)content.size,
                  (const char *)content.data);
    ck_assert_msg(strstr(error.text, word) != NULL, "\"%s\" does not mention \"%s\"", error.text,
                  word);
    ck_assert_str_eq(error.path, path);
    tmpdir_remove(&dir);
}

/* Users rely on these values, which config/varved.conf lists. Changing one changes what an
 * existing installation does. */
TEST(settings_have_their_documented_defaults)
{
    struct service_config config = {0};
    struct varve_options engine;
    memset(&engine, 0, sizeof engine); /* zeroes the padding too, for memcmp below */
    varve_options_init(&engine);

    ck_assert_int_eq(ck_load(&config, NO_ARGS, NO_ENV), CONFIG_RUN);

    ck_assert_str_eq(config.listen, "127.0.0.1:7070");
    ck_assert_str_eq(config.listen_host, "127.0.0.1");
    ck_assert_uint_eq(config.listen_port, 7070);
    ck_assert_str_eq(config.data_dir, "data");
    ck_assert(!config.insecure);
    ck_assert_uint_eq(config.http_threads, 0); /* auto */
    ck_assert_int_eq(config.log_level, VARVE_LOG_INFO);
    ck_assert_int_eq(config.log_format, CONFIG_LOG_TEXT);
    ck_assert_uint_eq(config.max_connections, 0); /* auto */
    ck_assert_uint_eq(config.max_body_bytes, MIB(32));
    ck_assert_uint_eq(config.bodies_in_flight_bytes, 0);    /* auto */
    ck_assert_uint_eq(config.responses_in_flight_bytes, 0); /* auto */
    ck_assert_uint_eq(config.header_timeout_ms, 10000);
    ck_assert_uint_eq(config.body_min_rate, 1024);
    ck_assert_uint_eq(config.response_min_rate, KIB(64));
    ck_assert_uint_eq(config.idle_timeout_ms, 75000);
    ck_assert_uint_eq(config.request_timeout_ms, 60000);
    ck_assert_uint_eq(config.drain_delay_ms, 1000);
    ck_assert_uint_eq(config.drain_timeout_ms, 7000);

    /* The library and the service have the same default for each other option. */
    engine.memtable_bytes = engine.block_cache_bytes = 0;   /* auto */
    engine.compaction_workers = engine.max_open_tables = 0; /* auto */
    ck_assert(memcmp(&config.engine, &engine, sizeof engine) == 0);
}

TEST(memory_budget_must_hold_two_memtables_of_the_size_that_is_set)
{
    ck_load_refused(ARGS("--memory-budget=100M", "--memtable-bytes=64M"), NO_ENV,
                    "memory_budget_bytes");
}

/* The struct's members end in _ms, but the settings do not. */
TEST(a_duration_has_its_unit_in_the_value)
{
    ck_load_refused(ARGS("--idle-timeout=1500"), NO_ENV, "needs a unit");
    ck_load_refused(ARGS("--idle-timeout-ms=1500"), NO_ENV, "unknown option");
    ck_load_refused(ARGS("--sync"), (char *[]){"VARVE_IDLE_TIMEOUT_MS=1500", NULL},
                    "no such setting");
    ck_file_refused(varve_slice_str("idle_timeout_ms = 1500\n"), "no such setting");
}

TEST(the_refusal_of_a_name_that_is_like_no_setting_points_to_the_help)
{
    ck_file_refused(varve_slice_str("favourite_colour = red\n"), "--help-all lists them all");
}

TEST(flags_set_numbers_choices_booleans_and_paths)
{
    struct service_config config;
    ck_load(&config,
            ARGS("--http-threads=3", "--log-format=json", "--recovery-mode=strict", "--sync=false",
                 "--data-dir=/x y"),
            NO_ENV);

    ck_assert_uint_eq(config.http_threads, 3);
    ck_assert_int_eq(config.log_format, CONFIG_LOG_JSON);
    ck_assert_int_eq(config.engine.recovery_mode, VARVE_RECOVERY_STRICT);
    ck_assert(!config.engine.sync_writes);
    ck_assert_str_eq(config.data_dir, "/x y");
}

TEST(invalid_value_of_a_flag_is_refused_with_a_helpful_error)
{
    static const struct {
        char *flag, *word; /* the error must mention `word` */
    } cases[] = {
        {"--http-threads=0", "auto"},
        {"--memory-budget=0", "auto"},
        {"--memory-budget=400", "size"}, /* the unit is forgotten */
        {"--http-threads=-1", "--http-threads"},
        {"--http-threads=2x", "--http-threads"},
        {"--http-threads=99999999999999999999", "--http-threads"},
        {"--max-connections=4K", "--max-connections"}, /* a count has no unit */
        {"--log-level=loud", "error|warning|info|debug"},
        {"--log-level=", "--log-level"},
        {"--log-level=err", "--log-level"},
        {"--log-level=error|warning", "--log-level"},
        {"--recovery-mode=hope", "--recovery-mode"},
        {"--sync=yes", "true or false"},
        {"--sync=", "true or false"},
        {"--data-dir=", "empty"},
        {"--data-dir=a;b", "--data-dir"},
        {"--data-dir=a\nb", "control"},
        {"--data-dir= a", "a space"},
        {"--data-dir=a ", "a space"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++)
        ck_load_refused(ARGS(cases[i].flag), NO_ENV, cases[i].word);
}

TEST(text_value_may_fill_its_buffer_except_for_the_terminator)
{
    struct service_config config;
    char text[CONFIG_TEXT_BYTES + sizeof "--data-dir="];

    snprintf(text, sizeof text, "--data-dir=%0*d", (int)CONFIG_TEXT_BYTES - 1, 0);
    ck_load(&config, ARGS(text), NO_ENV);

    snprintf(text, sizeof text, "--data-dir=%0*d", (int)CONFIG_TEXT_BYTES, 0);
    ck_load_refused(ARGS(text), NO_ENV, "longer");
}

TEST(listen_address_is_split_into_host_and_port)
{
    static const struct {
        char *text, *host;
        uint16_t port;
    } good[] = {
        {"127.0.0.1:1", "127.0.0.1", 1},
        {"127.9.9.9:65535", "127.9.9.9", 65535},
        {"[::1]:7070", "::1", 7070},
        {"localhost:80", "127.0.0.1", 80},
        {"[0:0:0:0:0:0:0:1]:7070", "0:0:0:0:0:0:0:1", 7070},
    };

    for (size_t i = 0; i < COUNT_OF(good); i++) {
        struct service_config config;
        ck_load(&config, ARGS("--listen", good[i].text), NO_ENV);
        ck_assert_str_eq(config.listen, good[i].text);
        ck_assert_str_eq(config.listen_host, good[i].host);
        ck_assert_uint_eq(config.listen_port, good[i].port);
    }
}

TEST(listen_address_needs_an_ip_address_or_localhost_and_a_valid_port)
{
    static char *const bad[] = {"",
                                "x",
                                ":",
                                ":80",
                                "127.0.0.1",
                                "127.0.0.1:",
                                "127.0.0.1:0",
                                "127.0.0.1:65536",
                                "127.0.0.1:99999999999999999999",
                                "127.0.0.1:0x50",
                                "127.0.0.1:80x",
                                "127.0.0.1: 80",
                                "127.0.0.1:-1",
                                "127.0.0:80",
                                "127.0.0.256:80",
                                "::1:80",
                                "[::1]",
                                "[::1]80",
                                "[::1:80",
                                "[]:80",
                                "[127.0.0.1]:80",
                                "example.com:80",
                                "nowhere"};

    /* With --insecure, an address cannot be refused merely because others reach it. */
    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_load_refused(ARGS("--insecure", "--listen", bad[i]), NO_ENV, "--listen");
}

TEST(address_beyond_loopback_needs_both_tls_and_tokens_or_else_insecure)
{
    static char *const texts[] = {"0.0.0.0:80", "10.0.0.1:80", "128.0.0.1:80",
                                  "[::]:80",    "[::2]:80",    "[::ffff:10.0.0.1]:80"};

    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct service_config config;
        ck_load_refused(ARGS("--listen", texts[i]), NO_ENV, "insecure");
        ck_load_refused(ARGS("--listen", texts[i], "--insecure=false"), NO_ENV, "insecure");
        ck_load_refused(ARGS("--listen", texts[i], "--token-file=t"), NO_ENV, "insecure");
        ck_load_refused(ARGS("--listen", texts[i], "--tls-cert-file=c", "--tls-key-file=k"), NO_ENV,
                        "insecure");

        ck_load(&config, ARGS("--listen", texts[i], "--insecure"), NO_ENV);
        ck_assert_str_eq(config.listen, texts[i]);
        ck_load(
            &config,
            ARGS("--listen", texts[i], "--token-file=t", "--tls-cert-file=c", "--tls-key-file=k"),
            NO_ENV);
        ck_assert_str_eq(config.token_file, "t");
    }
}

/* The last argument is what the error must mention. */
TEST(contradicting_settings_are_rejected)
{
    /* level0_stop must be above level0_trigger. */
    ck_load_refused(ARGS("--level0-stop=4"), NO_ENV, "level0_stop");
    /* A certificate and its key only work together. */
    ck_load_refused(ARGS("--tls-cert-file=c"), NO_ENV, "tls_key_file");
    ck_load_refused(ARGS("--tls-key-file=k"), NO_ENV, "tls_cert_file");
    ck_load_refused(ARGS("--tls-cert-file=c", "--tls-key-file=none"), NO_ENV, "tls_key_file");
    /* One body of max_body_bytes (32 MiB) would not fit. */
    ck_load_refused(ARGS("--bodies-in-flight-bytes=16M"), NO_ENV, "bodies_in_flight_bytes");
    /* The backup directory is the data directory, however it is spelled. */
    ck_load_refused(ARGS("--backup-dir=/a", "--data-dir=/a"), NO_ENV, "backup_dir");
    ck_load_refused(ARGS("--backup-dir=data/", "--data-dir=data"), NO_ENV, "backup_dir");
    ck_load_refused(ARGS("--backup-dir=./a//b", "--data-dir=a/b/"), NO_ENV, "backup_dir");
    ck_load_refused(ARGS("--backup-dir=/proc/self/cwd/a", "--data-dir=a"), NO_ENV, "backup_dir");
}

TEST(flags_take_their_value_after_a_space_or_an_equals_sign)
{
    struct service_config config;
    ck_load(&config,
            ARGS("--data-dir", "a", "--log-level=debug", "--insecure", "--max_connections=7"),
            NO_ENV);

    ck_assert_str_eq(config.data_dir, "a");
    ck_assert_int_eq(config.log_level, VARVE_LOG_DEBUG);
    ck_assert(config.insecure);
    ck_assert_uint_eq(config.max_connections, 7);
}

TEST(last_of_repeated_flags_wins)
{
    struct service_config config;
    ck_load(&config, ARGS("--data-dir=a", "--data-dir=b=c", "--insecure=false"), NO_ENV);

    ck_assert_str_eq(config.data_dir, "b=c"); /* only the first equals sign separates */
    ck_assert(!config.insecure);
}

/* The last argument is what the error must mention. */
TEST(unknown_or_malformed_argument_is_refused_by_name)
{
    ck_load_refused(ARGS("--colour"), NO_ENV, "--colour");
    ck_load_refused(ARGS("--colour=blue"), NO_ENV, "--colour");
    ck_load_refused(ARGS("--listen"), NO_ENV, "--listen needs a value");
    ck_load_refused(ARGS("--config"), NO_ENV, "--config needs a value");
    ck_load_refused(ARGS("--check-config=yes"), NO_ENV, "--check-config: \"yes\" is not true");
    ck_load_refused(ARGS("--data-dir", "--sync=false"), NO_ENV, "--data-dir needs a value");
    ck_load_refused(ARGS("stray"), NO_ENV, "stray");
    ck_load_refused(ARGS("--insecure", "false"), NO_ENV, "false"); /* a boolean needs the "=" */
    ck_load_refused(ARGS("-x"), NO_ENV, "-x");
    ck_load_refused(ARGS("--"), NO_ENV, "--");
    ck_load_refused(ARGS(""), NO_ENV, "not a flag");
    ck_load_refused(ARGS("--Listen=127.0.0.1:1"), NO_ENV, "--Listen");
    ck_load_refused(
        ARGS("--log-level-that-is-longer-than-any-name-of-a-setting-can-ever-be-at-all=1"), NO_ENV,
        "--log-level-that");
}

TEST(flags_choose_what_the_program_does_instead_of_running)
{
    struct service_config config;
    ck_assert_int_eq(ck_load(&config, ARGS("--print-config"), NO_ENV), CONFIG_PRINT);
    ck_assert_int_eq(ck_load(&config, ARGS("--check-config", "--sync"), NO_ENV), CONFIG_CHECK);
    ck_assert_int_eq(ck_load(&config, ARGS("--version"), NO_ENV), CONFIG_VERSION);

    /* Help is given even if other flags and variables are wrong. */
    ck_assert_int_eq(ck_load(&config, ARGS("--colour", "--help"), ENV("VARVE_X=1")), CONFIG_HELP);
}

TEST(variables_that_begin_with_varve_underscore_are_settings)
{
    struct service_config config;
    ck_load(&config, NO_ARGS,
            ENV("PATH=/bin", "VARVE=1", "VARVED=2", "varve_colour=3", "VARVE_LOG_LEVEL=error",
                "VARVE_MAX_CONNECTIONS=8", "VARVE_DATA_DIR=a=b"));

    ck_assert_int_eq(config.log_level, VARVE_LOG_ERROR);
    ck_assert_uint_eq(config.max_connections, 8);
    ck_assert_str_eq(config.data_dir, "a=b");
}

TEST(unknown_or_invalid_variable_is_refused_by_name)
{
    ck_load_refused(NO_ARGS, ENV("VARVE_COLOUR=1"), "VARVE_COLOUR");
    ck_load_refused(NO_ARGS, ENV("VARVE_log_level=debug"),
                    "VARVE_log_level: variable names must be uppercase");
    ck_load_refused(NO_ARGS, ENV("VARVE_config=a"), "must be uppercase");
    ck_load_refused(NO_ARGS, ENV("VARVE_LOG-LEVEL=info"), "VARVE_LOG-LEVEL");
    ck_load_refused(NO_ARGS, ENV("VARVE_=1"), "VARVE_");
    ck_load_refused(NO_ARGS, ENV("VARVE_LISTEN=nowhere"), "VARVE_LISTEN");
    ck_load_refused(NO_ARGS, ENV("VARVE_LISTEN="), "VARVE_LISTEN");
    ck_load_refused(NO_ARGS, ENV("VARVE_CONFIG="), "VARVE_CONFIG: it is empty");
}

TEST(variable_may_have_quotes_but_no_comment)
{
    struct service_config config;
    /* Values from an environment file whose quotes were not removed. */
    ck_load(&config, NO_ARGS, ENV("VARVE_DATA_DIR=\"a b\"", "VARVE_MAX_CONNECTIONS='8'"));
    ck_assert_str_eq(config.data_dir, "a b");
    ck_assert_uint_eq(config.max_connections, 8);
    ck_load_refused(NO_ARGS, ENV("VARVE_DATA_DIR=a # b"),
                    "VARVE_DATA_DIR: environment variables cannot have comments");
}

/* The client and the server may run in the same shell. */
TEST(variables_of_the_client_are_ignored)
{
    struct service_config config;
    ck_load(&config, NO_ARGS,
            ENV("VARVE_URL=http://db:7070", "VARVE_CACERT=ca.pem", "VARVE_CLIENT_TOKEN_FILE=t",
                "VARVE_CLIENT_TOKEN=t", "VARVE_CLIENT_INSECURE=true"));
}

TEST(variables_that_kubernetes_sets_for_a_service_called_varve_are_ignored)
{
    struct service_config config;
    ck_load(&config, NO_ARGS,
            ENV("VARVE_PORT=tcp://10.96.0.17:7070", "VARVE_SERVICE_HOST=10.96.0.17"));

    ck_assert_str_eq(config.ignored_variables, " VARVE_PORT VARVE_SERVICE_HOST");
    /* The same value in a real setting is still a mistake. */
    ck_load_refused(NO_ARGS, ENV("VARVE_LISTEN=tcp://10.96.0.17:7070"), "VARVE_LISTEN: ");
}

/* The store's limits must grow with max_body_bytes, or the store would refuse bodies that the
 * service accepts. */
TEST(largest_request_fits_into_a_batch_and_the_queue)
{
    struct service_config config = {0};
    ck_load(&config, ARGS("--max-body-bytes=512M", "--bodies-in-flight-bytes=1G"), NO_ENV);

    ck_assert_uint_gt(config.engine.max_batch_bytes, config.max_body_bytes);
    ck_assert_uint_ge(config.engine.write_queue_bytes, config.engine.max_batch_bytes);

    /* The limits that follow from an even larger body are still valid. */
    ck_load(&config, ARGS("--max-body-bytes=1G", "--bodies-in-flight-bytes=1G"), NO_ENV);
}

TEST(flag_overrides_variable_overrides_file_overrides_default)
{
    struct tmpdir dir = {0};
    struct service_config config;
    static const char text[] = "max_connections = 1\nlog_level = error\ndata_dir = file\n";
    tmpdir_make(&dir);
    char *path = write_config_file(&dir, text, strlen(text));
    char *const environment[] = {"VARVE_MAX_CONNECTIONS=2", "VARVE_LOG_LEVEL=warning", NULL};

    ck_load(&config, ARGS("--max-connections=3", "--config", path), environment);

    ck_assert_uint_eq(config.max_connections, 3);          /* the flag */
    ck_assert_int_eq(config.log_level, VARVE_LOG_WARNING); /* the variable */
    ck_assert_str_eq(config.data_dir, "file");             /* the file */
    ck_assert_uint_eq(config.max_body_bytes, MIB(32));     /* the default */
    tmpdir_remove(&dir);
}

TEST(variable_names_the_config_file_unless_the_flag_does)
{
    struct tmpdir dir = {0};
    struct service_config config;
    static const char text[] = "data_dir = file\n";
    tmpdir_make(&dir);
    char *path = write_config_file(&dir, text, strlen(text));
    char variable[TMPDIR_PATH_BYTES + 32];
    snprintf(variable, sizeof variable, "VARVE_CONFIG=%s", path);

    ck_load(&config, NO_ARGS, ENV(variable));
    ck_assert_str_eq(config.data_dir, "file");

    ck_load(&config, ARGS("--config", "/dev/null"), ENV(variable));
    ck_assert_str_eq(config.data_dir, "data"); /* the default */
    tmpdir_remove(&dir);
}

TEST(config_file_may_have_a_bom_comments_blanks_crlf_colons_and_quotes)
{
    struct tmpdir dir = {0};
    struct service_config config;
    static const char text[] = "\xef\xbb\xbf# comment = 1\n; comment = 2\n\n  \t\n"
                               "   data_dir   =   a b   \r\n"
                               "\tlog_level=debug ; behind\n"
                               "listen = [::1]:7070\n"
                               "max_connections: '5'  # each\n"
                               "sync = false";
    tmpdir_make(&dir);
    char *path = write_config_file(&dir, text, strlen(text));

    ck_load(&config, ARGS("--config", path), NO_ENV);

    ck_assert_str_eq(config.data_dir, "a b");
    ck_assert_int_eq(config.log_level, VARVE_LOG_DEBUG);
    ck_assert_str_eq(config.listen_host, "::1");
    ck_assert_uint_eq(config.max_connections, 5);
    ck_assert(!config.engine.sync_writes);
    tmpdir_remove(&dir);
}

/* Checks that two configuration files yield the same settings. */
static void ck_files_equivalent(const char *typed, const char *clean)
{
    const char *const texts[] = {typed, clean};
    struct buf printed[COUNT_OF(texts)] = {};
    struct tmpdir dir = {0};
    tmpdir_make(&dir);
    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        struct service_config config;
        ck_load(&config, ARGS("--config", write_config_file(&dir, texts[i], strlen(texts[i]))),
                NO_ENV);
        ck_ok(config_print(&config, &printed[i]));
    }
    ck_bytes(buf_slice(&printed[0]), buf_slice(&printed[1]));
    buf_deinit(&printed[0]);
    buf_deinit(&printed[1]);
    tmpdir_remove(&dir);
}

static const struct ordinary_form {
    const char *name, *typed, *clean;
} ordinary_forms[] = {
    {"capitals", "LOG_LEVEL = WARNING\nConsole = False\n",
     "log_level = warning\nconsole = false\n"},
    {"capitals in quotes", "backup_dir = \"None\"\n", "backup_dir = none\n"},
    {"localhost", "listen = LocalHost:80\n", "listen = localhost:80\n"},
    {"size unit", "memory_budget = 512m\n", "memory_budget = 512MiB\n"},
    {"duration unit", "idle_timeout = 1H30m\n", "idle_timeout = 90m\n"},
    {"no spaces", "sync=false\n", "sync = false\n"},
    {"colon", "sync: false\n", "sync = false\n"},
    {"tabs and trailing spaces", "\tsync\t=\tfalse  \n", "sync = false\n"},
    {"empty lines", "\n \nsync = false\n\n\n", "sync = false\n"},
    {"mixed line ends", "sync = false\r\n\r\nconsole = false", "sync = false\nconsole = false\n"},
    {"joined Windows files", "\xef\xbb\xbfsync = false\r\n\xef\xbb\xbflog_level = error\r\n",
     "sync = false\nlog_level = error\n"},
};

TEST_EACH(ordinary_form_gives_same_settings_as_clean_file, form, ordinary_forms)
{
    ck_files_equivalent(form->typed, form->clean);
}

/* The defaults cover every setting's name, as well as none, auto, and most units. */
TEST(every_default_works_in_capitals)
{
    for (const struct config_field *field = config_fields;
         field < config_fields + CONFIG_FIELD_COUNT; field++) {
        /* A path keeps its case, and M doesn't mean minutes. */
        if (field->kind == CONFIG_TEXT || strchr(field->default_text, '\0')[-1] == 'm')
            continue;
        char line[128];
        snprintf(line, sizeof line, "%s = %s\n", field->name, field->default_text);
        for (char *at = line; *at != '\0'; at++)
            *at = (char)toupper((unsigned char)*at);

        ck_files_equivalent(line, "");
    }
}

TEST(flags_and_variables_take_words_in_any_case_but_keep_paths)
{
    struct service_config config;
    ck_load(&config, ARGS("--log-level=DEBUG", "--sync=False", "--data-dir=None"),
            ENV("VARVE_LOG_FORMAT=Json", "VARVE_TOKEN_FILE=NONE", "VARVE_SECRET_FILE=./None"));

    ck_assert_int_eq(config.log_level, VARVE_LOG_DEBUG);
    ck_assert(!config.engine.sync_writes);
    ck_assert_int_eq(config.log_format, CONFIG_LOG_JSON);
    ck_assert_str_eq(config.token_file, "");
    ck_assert_str_eq(config.secret_file, "./None");
    ck_assert_str_eq(config.data_dir, "None"); /* it isn't optional, so none has no meaning */
}

/* A cache rule accepts both sizes and durations, so there the case of M decides. */
TEST(cache_rule_tells_minutes_from_mebibytes)
{
    struct service_config config;
    ck_load(&config, ARGS("--cache=A/ 30m 20M, b/ 2gib 1H"), NO_ENV);

    ck_assert_uint_eq(cache_rules_ttl_ms(config.cache, L("A/key")), 30 * 60 * 1000);
    ck_assert_uint_eq(cache_rules_size(config.cache, L("A/")), MIB(20));
    ck_assert_uint_eq(cache_rules_ttl_ms(config.cache, L("b/key")), 60 * 60 * 1000);
    ck_assert_uint_eq(cache_rules_size(config.cache, L("b/")), MIB(2048));
    ck_load_refused(ARGS("--cache=a/ 500m"), NO_ENV, "could mean a size or minutes");
}

static const struct unusable_form {
    const char *name, *typed, *cause;
} unusable_forms[] = {
    {"two spellings", "console = true\nCONSOLE = false\n",
     "line 2: CONSOLE: already set on line 1"},
    {"title", "Shop settings\nsync = false\n", "line 1: expected \"name = value\", or # for a"},
    {"no separator", "sync false\n", "expected \"name = value\""},
    {"dash in a name", "Log-Level = info\n", "did you mean log_level?"},
    {"no-break space after a name", "sync\xc2\xa0= false\n", "no-break space"},
    {"indented with a no-break space", "\xc2\xa0# comment\n", "no-break space"},
    {"minutes or months", "idle_timeout = 5M\n", "M could mean minutes or months"},
};

TEST_EACH(unusable_form_is_rejected_with_its_cause, form, unusable_forms)
{
    ck_file_refused(varve_slice_str(form->typed), form->cause);
}

TEST(utf16_file_is_rejected_with_its_cause)
{
    ck_file_refused(L("\xff\xfe#\0\r\0\n\0"), "save it as UTF-8");
}

/* Each call has the content of a file, and what the error must mention. */
TEST(invalid_config_file_is_refused_with_the_line_of_its_first_error)
{
    ck_file_refused(L("log_level = info\ncolour = blue\n"), "line 2: colour: there is no such");
    ck_file_refused(L("\n\nlog_level = loud\n"), "line 3: log_level: \"loud\"");
    ck_file_refused(L("log_level = info\n\nlog_level = info\n"),
                    "line 3: log_level: already set on line 1");
    ck_file_refused(L("log_level = info\n  log_level = debug\n"),
                    "line 2: log_level: already set on line 1");
    ck_file_refused(L("[http]\nlog_level = info\n"), "line 1: sections");
    ck_file_refused(L("\n [x] data_dir=a\n"), "line 2: sections");
    ck_file_refused(L("\xef\xbb\xbf[] data_dir=a"), "line 1: sections");
    ck_file_refused(L("log_level = info\nthis is no setting\n"),
                    "line 2: expected \"name = value\"");
    ck_file_refused(L("no setting\nlog_level = loud\n"), "line 1: expected \"name = value\"");
    ck_file_refused(L("log_level = loud\nno setting\n"), "line 1: log_level");
    ck_file_refused(L("[http\n"), "line 1");
    ck_file_refused(L("# a comment\rsync = false\r"), "line 1: it has a carriage return");
    ck_file_refused(L("data_dir = ; none\n"), "line 1: data_dir: it is empty");
    ck_file_refused(L("log_level =\n"), "line 1: log_level");
    ck_file_refused(L("= info\n"), "line 1");
    ck_file_refused(L("log-level = info\n"), "line 1: log-level");
    ck_file_refused(L("config = x\n"), "line 1: config");
    ck_file_refused(L("log_level = in\0fo\n"), "line 1");
    ck_file_refused(L("# \0 \nlog_level = info\n"), "line 1");
    ck_file_refused(L("log_levle = info\n"),
                    "line 1: log_levle: there is no such setting; did you mean");
    ck_file_refused(L("\ndata_dir = \"a ;b\"\n"), "line 2: data_dir: its quote is not closed");
}

TEST(overlong_line_is_refused_unless_it_is_a_comment)
{
    struct buf text = {0};
    ck_ok(buf_append_format(&text, "log_level = info\ndata_dir = %0*d\n", /* digits */ 20000, 0));
    ck_file_refused(buf_slice(&text), "line 2: it is longer");
    buf_deinit(&text);

    /* A comment may be longer than any value; the following line is still read. */
    ck_ok(buf_append_format(&text, "  # %0*d\n", /* digits */ 10000, 0));
    ck_ok(buf_append_format(&text, "log_level = loud\n"));
    ck_file_refused(buf_slice(&text), "line 2: log_level: \"loud\"");
    buf_deinit(&text);
}

TEST(missing_or_unreadable_config_file_is_reported_with_its_path)
{
    struct tmpdir dir = {0};
    struct service_config config;
    struct varve_error error = {0};
    enum config_action action = CONFIG_RUN;
    tmpdir_make(&dir);
    char *path = (char *)tmpdir_path(&dir, "absent");

    ck_status(load(&config, ARGS("--config", path), NULL, &action, &error), VARVE_NOT_FOUND);
    ck_assert_str_eq(error.path, path);

    /* A directory can be opened, but not read. */
    ck_status(load(&config, ARGS("--config", dir.path), NULL, &action, &error), VARVE_IO);
    ck_assert_str_eq(error.path, dir.path);
    ck_assert_ptr_nonnull(strstr(error.text, strerror(EISDIR)));
    tmpdir_remove(&dir);
}

/* Changes settings of various kinds from their defaults, prints the configuration and reads it
 * back. */
TEST(printed_configuration_is_read_back_unchanged)
{
    struct tmpdir dir = {0};
    struct service_config config, back;
    struct buf out = {0}, again = {0};
    tmpdir_make(&dir);
    ck_load(&config,
            ARGS("--listen=[::1]:1", "--insecure", "--data-dir='x #y'", "--http-threads=2",
                 "--log-level=error", "--log-format=json", "--max-connections=9",
                 "--max-body-bytes=1025", "--idle-timeout=1500ms", "--body-min-rate=0",
                 "--sync=false", "--recovery-mode=strict", "--table-bytes=1G"),
            NO_ENV);

    ck_ok(config_print(&config, &out));
    char *path = write_config_file(&dir, out.data, out.size);
    ck_load(&back, ARGS("--config", path), NO_ENV);
    ck_ok(config_print(&back, &again));

    ck_bytes(buf_slice(&again), buf_slice(&out));

    /* Each value is printed in the largest unit that keeps it exact. */
    ck_ok(buf_append_byte(&out, 0));
    ck_assert_ptr_nonnull(strstr((char *)out.data, "\nmax_body_bytes = 1025\n"));
    ck_assert_ptr_nonnull(strstr((char *)out.data, "\nidle_timeout = 1500ms\n"));
    ck_assert_ptr_nonnull(strstr((char *)out.data, "\ntable_bytes = 1GiB\n"));
    ck_assert_ptr_nonnull(strstr((char *)out.data, "\nbody_min_rate = 0\n"));
    tmpdir_remove(&dir);
    buf_deinit(&out);
    buf_deinit(&again);
}

struct changes {
    unsigned applied, need_restart;
    char text[1024];
};

static void count_change(void *context, const struct config_change *change)
{
    struct changes *changes = context;
    size_t size = strlen(changes->text);
    changes->applied += !change->needs_restart;
    changes->need_restart += change->needs_restart;
    snprintf(changes->text + size, sizeof changes->text - size, "%s:%s>%s ", change->name,
             change->from, change->to);
}

/* A reload applies the settings that can change at run time, and leaves the others as they are. It
 * reports both the applied and the ignored changes. */
TEST(reload_applies_changeable_settings)
{
    struct service_config running, fresh;
    struct changes changes = {0};
    ck_load(&running, ARGS("--max-connections=5", "--http-threads=2"), NO_ENV);
    ck_load(&fresh,
            ARGS("--max-connections=6", "--http-threads=3", "--log-level=error",
                 "--listen=127.0.0.1:1", "--token-file=t", "--sync=false"),
            NO_ENV);

    config_apply_reloadable(&running, &fresh, count_change, &changes);

    ck_assert_uint_eq(running.max_connections, 6);
    ck_assert_int_eq(running.log_level, VARVE_LOG_ERROR);
    /* These need a restart, so they keep their old values or defaults. */
    ck_assert_uint_eq(running.http_threads, 2);
    ck_assert_uint_eq(running.listen_port, 7070);
    ck_assert_str_eq(running.token_file, "");
    ck_assert(running.engine.sync_writes);
    ck_assert_uint_eq(changes.applied, 2);      /* max_connections, log_level */
    ck_assert_uint_eq(changes.need_restart, 4); /* http_threads, listen, token_file, sync */
    ck_assert_ptr_nonnull(strstr(changes.text, "max_connections:5>6 "));
    ck_assert_ptr_nonnull(strstr(changes.text, "token_file:none>t "));

    /* A second reload has nothing to apply, but still reports what needs a restart. */
    struct changes again = {0};
    config_apply_reloadable(&running, &fresh, count_change, &again);
    ck_assert_uint_eq(again.applied, 0);
    ck_assert_uint_eq(again.need_restart, 4);
}

TEST(reload_of_the_same_settings_changes_nothing)
{
    struct service_config fresh;
    ck_load(&fresh,
            ARGS("--max-connections=6", "--http-threads=3", "--log-level=error",
                 "--listen=127.0.0.1:1", "--token-file=t", "--sync=false"),
            NO_ENV);
    struct service_config same = fresh;

    config_apply_reloadable(&fresh, &same, /* no callback */ NULL, NULL);

    ck_assert(memcmp(&fresh, &same, sizeof same) == 0);
}

TEST(help_lists_the_actions_and_the_settings_with_their_defaults)
{
    struct buf out = {0};
    ck_ok(config_help(/* with_tuning */ true, &out));
    ck_ok(buf_append_byte(&out, 0));

    static const char *const words[] = {"--config",
                                        "--listen=127.0.0.1:7070",
                                        "--data-dir",
                                        "--log-level",
                                        "--version",
                                        "--help",
                                        "--print-config",
                                        "--check-config",
                                        "--compaction-workers=auto"};
    for (size_t i = 0; i < COUNT_OF(words); i++)
        ck_assert_msg(strstr((char *)out.data, words[i]) != NULL, "no %s", words[i]);
    buf_deinit(&out);
}

/* The shipped configuration file lists each setting exactly once, commented out and with its
 * default. It lists no unknown settings. */
TEST(shipped_config_file_lists_each_setting_once_with_its_default)
{
    struct service_config config;
    bool seen[CONFIG_FIELD_COUNT] = {0};
    char line[256], name[64], value[128];
    FILE *file = fopen(VARVED_CONF, "r");
    ck_assert_msg(file != NULL, "%s", VARVED_CONF);

    /* A setting looks like "#name = value". Everything else is a comment or empty. */
    while (fgets(line, sizeof line, file) != NULL) {
        ck_assert_msg(line[0] == '#' || line[0] == '\n', "%s", line);
        if (sscanf(line, "#%63[a-z0-9_] = %127[^\n]", name, value) != 2)
            continue;
        const struct config_field *field = config_field_find(name);
        ck_assert_msg(field != NULL, "%s", line);
        ck_assert_msg(strcmp(field->default_text, value) == 0, "%s", line);
        ck_assert_msg(!seen[field - config_fields], "%s", line);
        seen[field - config_fields] = true;
    }
    fclose(file);

    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++)
        ck_assert_msg(seen[i], "%s is not in the file", config_fields[i].name);
    ck_load(&config, ARGS("--config=" VARVED_CONF), NO_ENV); /* the file as a whole is valid */
}

/*
 * The table defines each setting; this file parses and formats each type. Defaults are parsed like
 * any other value, so a wrong table entry fails at the first config_init.
 */
#include "service/config/config.h"

#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/command_line_flags.h"
#include "base/slice.h"
#include "service/config/cache_rules.h"
#include "service/config/host_port.h"
#include "service/config/limits.h"
#include "service/config/value_quoting.h"

#define PORT_MAX 65535u
#define NO_TEXT "none"

const struct config_field config_fields[CONFIG_FIELD_COUNT] = {
#define CONFIG_FIELD(kind, name, member, standard, least, most, choices, help)                     \
    {#name,   CONFIG_##kind, offsetof(struct service_config, member), standard, least, most,       \
     choices, help},
    CONFIG_MAP(CONFIG_FIELD)
#undef CONFIG_FIELD
};

const struct config_field *config_field_find(const char *name)
{
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        if (strcasecmp(config_fields[i].name, name) == 0)
            return &config_fields[i];
    }
    return NULL;
}

bool config_field_reloads(const struct config_field *field)
{
    static const bool reloads[CONFIG_FIELD_COUNT] = {
#define CONFIG_RELOADS(name) [CONFIG_AT_##name] = true,
        CONFIG_RELOAD_MAP(CONFIG_RELOADS)
#undef CONFIG_RELOADS
    };
    return reloads[field - config_fields];
}

static bool refuse(char *ret_reason, const char *format, ...) PRINTF_LIKE(2, 3);
static bool refuse(char *ret_reason, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(ret_reason, CONFIG_REASON_BYTES, format, args);
    va_end(args);
    return false;
}

/* Describes a number, a choice or a boolean for base/command_line_flags.h, which parses and formats
 * these. */
static struct flag flag_of(const struct config_field *field)
{
    static const enum flag_kind kinds[] = {
        [CONFIG_BOOL] = FLAG_SWITCH,           [CONFIG_COUNT] = FLAG_COUNT,
        [CONFIG_AUTO_COUNT] = FLAG_COUNT,      [CONFIG_SIZE] = FLAG_SIZE,
        [CONFIG_AUTO_SIZE] = FLAG_SIZE,        [CONFIG_CHOICE] = FLAG_CHOICE,
        [CONFIG_MILLISECONDS] = FLAG_DURATION,
    };
    return (struct flag){.name = field->name,
                         .kind = kinds[field->kind],
                         .form = field->choices,
                         .least = field->least,
                         .most = field->most};
}

/* Returns whether the type accepts "auto", which is stored as 0. */
static bool may_be_auto(enum config_kind kind)
{
    return kind == CONFIG_AUTO_COUNT || kind == CONFIG_AUTO_SIZE;
}

/* Parses `text` for a setting that is a number, a choice or a boolean, and stores it in `member`.
 * "auto" is stored as 0. If `text` is invalid, returns false and writes the reason. */
static bool set_number(const struct config_field *field, void *member, const char *text,
                       char *ret_reason)
{
    const struct flag flag = flag_of(field);
    const bool is_auto = may_be_auto(field->kind) && strcasecmp(text, "auto") == 0;
    char reason[FLAG_TEXT_BYTES];
    uint64_t number = 0;
    if (!is_auto && !flag_read(&flag, text, &number, reason))
        return refuse(ret_reason, "%s%s", reason,
                      may_be_auto(field->kind) ? "; auto is allowed too" : "");
    if (field->kind == CONFIG_BOOL)
        *(bool *)member = number != 0;
    else if (field->kind == CONFIG_CHOICE)
        *(unsigned *)member = (unsigned)number;
    else
        *(size_t *)member = (size_t)number;
    return true;
}

static uint64_t number_of(const struct config_field *field, const void *member)
{
    if (field->kind == CONFIG_BOOL)
        return *(const bool *)member;
    if (field->kind == CONFIG_CHOICE)
        return *(const unsigned *)member;
    return *(const size_t *)member;
}

static void format_number(const struct config_field *field, const void *member, char *ret_text)
{
    const struct flag flag = flag_of(field);
    const uint64_t number = number_of(field, member);
    if (may_be_auto(field->kind) && number == 0)
        snprintf(ret_text, CONFIG_VALUE_BYTES, "auto");
    else
        flag_format(&flag, number, ret_text);
}

/* Checks `text` and copies it to `ret_value`, where it must fit; otherwise returns false and writes
 * the reason. It accepts only text that a configuration file can contain, so that the output of
 * --print-config can be read back. */
static bool set_text(char *ret_value, const char *text, char *ret_reason)
{
    size_t size = strlen(text);
    if (size == 0)
        return refuse(ret_reason, "it is empty; remove the setting to get the default");
    for (size_t i = 0; i < size; i++) {
        if ((uint8_t)text[i] < ' ' || text[i] == 0x7f || text[i] == ';')
            return refuse(ret_reason, "it contains a control character or a ';'");
    }
    if (text[0] == ' ' || text[size - 1] == ' ')
        return refuse(ret_reason, "it begins or ends with a space");
    memcpy(ret_value, text, size + 1);
    return true;
}

static bool is_none(const char *text)
{
    return strcasecmp(text, NO_TEXT) == 0;
}

static bool set_optional_text(char *ret_value, const char *text, char *ret_reason)
{
    if (!set_text(ret_value, text, ret_reason))
        return false;
    if (is_none(text))
        *ret_value = '\0';
    return true;
}

static bool set_hosts(char *ret_value, const char *text, char *ret_reason)
{
    if (!host_list_is_valid(text))
        return refuse(ret_reason, "\"%.64s\" is not a list of host names without ports", text);
    return set_optional_text(ret_value, text, ret_reason);
}

static bool set_origins(char *ret_value, const char *text, char *ret_reason)
{
    if (!is_none(text) && !origin_list_is_valid(text))
        return refuse(ret_reason,
                      "\"%.64s\" is not a list of origins of the form https://app.example, without "
                      "a path, a * or the default port of the scheme",
                      text);
    return set_optional_text(ret_value, text, ret_reason);
}

static bool set_caches(char *ret_value, const char *text, char *ret_reason)
{
    if (!is_none(text) && !cache_rules_check(text, ret_reason))
        return false;
    return set_optional_text(ret_value, text, ret_reason);
}

/* Parses `text` as "IPv4:port" or "[IPv6]:port". Stores the whole text in `ret_value`, the host
 * without brackets in `ret_host`, and the port. If `text` is invalid, returns false and writes the
 * reason. */
static bool set_address(char *ret_value, char *ret_host, uint16_t *ret_port, const char *text,
                        char *ret_reason)
{
    /* No name is resolved, so localhost is the only one that is accepted. */
    struct host_port address = {0};
    const bool is_localhost = strncasecmp(text, "localhost:", strlen("localhost:")) == 0;
    if (!host_port_parse(varve_slice_str(text), &address) || address.port == 0 ||
        !(address.is_address || is_localhost))
        return refuse(ret_reason,
                      "\"%.64s\" is not an IP address and a port from 1 to %u, such as "
                      "127.0.0.1:7070 or [::1]:7070; 0.0.0.0 and [::] mean all addresses",
                      text, PORT_MAX);
    if (!set_text(ret_value, text, ret_reason))
        return false;

    if (is_localhost) {
        /* So that a reload doesn't take another spelling for a new address. */
        memcpy(ret_value, "localhost", strlen("localhost"));
        address.host = varve_slice_str("127.0.0.1");
    }
    snprintf(ret_host, CONFIG_TEXT_BYTES, "%.*s", (int)address.host.size,
             (const char *)address.host.data);
    *ret_port = address.port;
    return true;
}

bool config_field_set(const struct config_field *field, struct service_config *config,
                      const char *text, char *ret_reason)
{
    void *member = (char *)config + field->offset;
    const bool is_list = field->kind == CONFIG_HOSTS || field->kind == CONFIG_ORIGINS;
    const unsigned room = is_list ? CONFIG_VALUE_BYTES : CONFIG_TEXT_BYTES;
    if (strlen(text) >= room)
        return refuse(ret_reason, "it is longer than %u bytes", room - 1);

    switch (field->kind) {
    case CONFIG_ADDRESS: /* only `listen` has this kind */
        return set_address(member, config->listen_host, &config->listen_port, text, ret_reason);
    case CONFIG_OPTIONAL_ADDRESS: /* only `resp_listen` has this kind */
        if (is_none(text))
            return set_optional_text(member, text, ret_reason);
        return set_address(member, config->resp_host, &config->resp_port, text, ret_reason);
    case CONFIG_OPTIONAL_TEXT:
        return set_optional_text(member, text, ret_reason);
    case CONFIG_HOSTS:
        return set_hosts(member, text, ret_reason);
    case CONFIG_ORIGINS:
        return set_origins(member, text, ret_reason);
    case CONFIG_CACHES:
        return set_caches(member, text, ret_reason);
    case CONFIG_TEXT:
        return set_text(member, text, ret_reason);
    default:
        return set_number(field, member, text, ret_reason);
    }
}

void config_field_format(const struct config_field *field, const struct service_config *config,
                         char *ret_text)
{
    const void *member = (const char *)config + field->offset;
    switch (field->kind) {
    case CONFIG_ADDRESS:
    case CONFIG_TEXT:
        snprintf(ret_text, CONFIG_VALUE_BYTES, "%s", (const char *)member);
        return;
    case CONFIG_OPTIONAL_ADDRESS:
    case CONFIG_OPTIONAL_TEXT:
    case CONFIG_HOSTS:
    case CONFIG_ORIGINS:
    case CONFIG_CACHES:
        snprintf(ret_text, CONFIG_VALUE_BYTES, "%s",
                 *(const char *)member != '\0' ? (const char *)member : NO_TEXT);
        return;
    default:
        format_number(field, member, ret_text);
    }
}

void config_init(struct service_config *config)
{
    *config = (struct service_config){0};
    varve_options_init(&config->engine);
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        char reason[CONFIG_REASON_BYTES];
        bool set =
            config_field_set(&config_fields[i], config, config_fields[i].default_text, reason);
        assert(set);
        (void)set;
    }
}

void config_apply_reloadable(struct service_config *running, const struct service_config *fresh,
                             config_change_fn each, void *context)
{
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const struct config_field *field = &config_fields[i];
        struct config_change change = {
            .name = field->name,
            .needs_restart = !config_field_reloads(field),
        };

        /* Values of all types are compared and copied as text. */
        config_field_format(field, running, change.from);
        config_field_format(field, fresh, change.to);
        if (strcmp(change.from, change.to) == 0)
            continue;
        if (!change.needs_restart) {
            char reason[CONFIG_REASON_BYTES];
            bool set = config_field_set(field, running, change.to, reason);
            assert(set);
            (void)set;
        }
        if (each != NULL)
            each(context, &change);
    }
}

enum varve_status config_print(const struct service_config *config, struct buf *out)
{
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        char text[CONFIG_VALUE_BYTES], written[CONFIG_WRITTEN_BYTES];
        config_field_format(&config_fields[i], config, text);
        config_value_write(text, written);
        RETURN_UNLESS_OK(buf_append_format(out, "%s = %s\n", config_fields[i].name, written));
    }
    return VARVE_OK;
}

static const struct config_group {
    const char *title; /* NULL: no group begins at this setting */
    bool is_stable;
} group_at[CONFIG_FIELD_COUNT] = {
#define CONFIG_GROUP(first, is_stable, title) [CONFIG_AT_##first] = {title, is_stable},
    CONFIG_GROUP_MAP(CONFIG_GROUP)
#undef CONFIG_GROUP
};

enum varve_status config_help(bool with_tuning, struct buf *out)
{
    RETURN_UNLESS_OK(buf_append_format(
        out,
        "  --config=FILE    read settings from FILE\n"
        "  --check-config   check the settings and exit\n"
        "  --print-config   print all settings as a file and exit\n"
        "  --version        print the version and exit\n"
        "  --help           print the stable settings and exit\n"
        "  --help-all       also print those for tuning, which may change in a minor release\n"));
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const struct config_group *group = &group_at[i];
        if (group->title != NULL && !group->is_stable && !with_tuning)
            break; /* the remaining groups are for tuning too */
        if (group->title != NULL)
            RETURN_UNLESS_OK(buf_append_format(out, "\n%s:\n", group->title));

        const struct config_field *field = &config_fields[i];
        const struct flag flag = {.name = field->name};
        char name[FLAG_TEXT_BYTES];
        RETURN_UNLESS_OK(buf_append_format(out, "  %s=%s\n        %s", flag_spell(&flag, name),
                                           field->default_text, field->help));
        if (field->choices != NULL)
            RETURN_UNLESS_OK(buf_append_format(out, " (%s)", field->choices));
        RETURN_UNLESS_OK(buf_append_format(out, "\n"));
    }
    return VARVE_OK;
}

bool config_setting_at(const struct service_config *config, size_t index,
                       struct config_setting *ret_setting)
{
    if (index >= CONFIG_FIELD_COUNT)
        return false;
    const struct config_field *field = &config_fields[index];
    ret_setting->name = field->name;
    ret_setting->is_overridden = config->overridden[index];
    ret_setting->help = field->help;
    ret_setting->default_text = field->default_text;
    config_field_format(field, config, ret_setting->text);
    return true;
}

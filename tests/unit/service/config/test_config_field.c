/* The table of settings: each kind of value, with its units and bounds. */
#include <stdio.h>

#include "service/config/config.h"
#include "sizes.h"
#include "support.h"

/* Defaults are written in the form in which values are printed, and they are within the bounds. */
TEST(each_setting_has_a_unique_name_a_help_text_and_a_default_that_prints_as_written)
{
    struct service_config config;
    config_init(&config);

    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        struct config_setting setting;
        ck_assert(config_setting_at(&config, i, &setting));
        ck_assert_str_eq(setting.text, setting.default_text);
        ck_assert_ptr_eq(config_field_find(setting.name), &config_fields[i]);
        for (size_t other = 0; other < i; other++)
            ck_assert_str_ne(setting.name, config_fields[other].name);
        ck_assert_ptr_nonnull(strpbrk(setting.help, "abcdefghijklmnopqrstuvwxyz"));
    }

    struct config_setting beyond;
    ck_assert(!config_setting_at(&config, CONFIG_FIELD_COUNT, &beyond));
    ck_assert_ptr_null(config_field_find("colour"));
}

/* Sets a numeric setting from text, as a user would. Returns whether the number is accepted. */
static bool set_number(const struct config_field *field, struct service_config *config,
                       uint64_t number)
{
    char text[64], reason[CONFIG_REASON_BYTES];
    const char *unit = field->kind == CONFIG_MILLISECONDS ? "ms" : "";
    snprintf(text, sizeof text, "%llu%s", (unsigned long long)number, unit);
    return config_field_set(field, config, text, reason);
}

/* Gives the store's other options values that allow any value of `field`, and sets that. */
static void set_number_and_fit_other_options(const struct config_field *field,
                                             struct service_config *config, uint64_t number)
{
    config_init(config);

    /* level0_trigger and level0_stop limit each other, so move both to their extremes first. */
    if (strncmp(field->name, "level0_", strlen("level0_")) == 0) {
        config->engine.level0_trigger = 2;
        config->engine.level0_stop = 1024;
    }
    ck_assert_msg(set_number(field, config, number), "%s", field->name);

    if (config->engine.compaction_workers == 0) /* auto */
        config->engine.compaction_workers = 1;
    if (config->engine.max_open_tables == 0) /* auto */
        config->engine.max_open_tables = 16;
    if (config->engine.memtable_bytes == 0) /* auto */
        config->engine.memtable_bytes = KIB(64);
    if (config->engine.block_cache_bytes == 0) /* auto */
        config->engine.block_cache_bytes = MIB(1);
}

static void ck_printed_number_is_read_back(const struct config_field *field,
                                           const struct service_config *config)
{
    char shown[CONFIG_VALUE_BYTES], reason[CONFIG_REASON_BYTES];
    struct service_config back;
    config_field_format(field, config, shown);
    config_init(&back);
    ck_assert_msg(config_field_set(field, &back, shown, reason), "%s = %s: %s", field->name, shown,
                  reason);
    ck_assert_mem_eq((const char *)config + field->offset, (char *)&back + field->offset,
                     sizeof(size_t));
}

/* The store checks its options itself. The bounds in the table must not promise more than that. */
TEST(numeric_settings_are_accepted_at_their_bounds_by_service_and_store)
{
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const struct config_field *field = &config_fields[i];
        if (field->most == 0) /* not a number */
            continue;
        const bool is_of_store = field->offset >= offsetof(struct service_config, engine);
        const uint64_t bounds[] = {field->least, field->most};

        for (size_t b = 0; b < COUNT_OF(bounds); b++) {
            struct service_config config;
            struct varve_error error = {0};
            set_number_and_fit_other_options(field, &config, bounds[b]);

            if (is_of_store)
                ck_assert_msg(varve_options_check(&config.engine, &error) == VARVE_OK, "%s",
                              error.text);
            ck_printed_number_is_read_back(field, &config);
        }
    }
}

TEST(numeric_settings_are_refused_just_beyond_their_bounds)
{
    struct service_config config;
    config_init(&config);

    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const struct config_field *field = &config_fields[i];
        if (field->most == 0) /* not a number */
            continue;
        ck_assert_msg(!set_number(field, &config, field->most + 1), "%s", field->name);
        if (field->least > 0)
            ck_assert_msg(!set_number(field, &config, field->least - 1), "%s", field->name);
    }
}

TEST(size_is_a_whole_number_with_an_optional_binary_unit)
{
    static const struct {
        char *text;
        size_t value;
    } sizes[] = {
        {"1024", 1024},   {"2K", KIB(2)},    {"2KiB", KIB(2)},    {"3M", MIB(3)},
        {"3MiB", MIB(3)}, {"1G", MIB(1024)}, {"1GiB", MIB(1024)}, {"1025", 1025},
    };
    struct service_config config;
    char reason[CONFIG_REASON_BYTES];
    config_init(&config);
    const struct config_field *size = config_field_find("max_body_bytes");

    for (size_t i = 0; i < COUNT_OF(sizes); i++) {
        ck_assert_msg(config_field_set(size, &config, sizes[i].text, reason), "%s", reason);
        ck_assert_uint_eq(config.max_body_bytes, sizes[i].value);
    }
}

TEST(malformed_or_overflowing_size_is_refused)
{
    struct service_config config;
    char reason[CONFIG_REASON_BYTES];
    config_init(&config);
    const struct config_field *size = config_field_find("max_body_bytes");
    static const char *const bad_sizes[] = {"", "K", "1 K", "1KB", "1T", "-1K", "+1024", "1.5M",
                                            "0x400", "1024 ", " 1024", "1Kx", "1KiBB",
                                            /* Each of these is 2^64 bytes. */
                                            "18446744073709551616", "17179869184G",
                                            "18014398509481984K"};

    for (size_t i = 0; i < COUNT_OF(bad_sizes); i++)
        ck_assert_msg(!config_field_set(size, &config, bad_sizes[i], reason), "%s", bad_sizes[i]);
}

TEST(duration_is_a_sum_of_whole_numbers_with_units)
{
    enum { SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE }; /* in milliseconds */
    struct service_config config;
    char reason[CONFIG_REASON_BYTES];
    config_init(&config);
    static const struct {
        char *text;
        size_t value;
    } durations[] = {{"100ms", 100},
                     {"2s", 2 * SECOND},
                     {"3m", 3 * MINUTE},
                     {"1500ms", 1500},
                     {"2h", 2 * HOUR},
                     {"1h30m", HOUR + 30 * MINUTE},
                     {"1m1s1ms", MINUTE + SECOND + 1}};
    const struct config_field *duration = config_field_find("idle_timeout");

    for (size_t i = 0; i < COUNT_OF(durations); i++) {
        ck_assert_msg(config_field_set(duration, &config, durations[i].text, reason), "%s", reason);
        ck_assert_uint_eq(config.idle_timeout_ms, durations[i].value);
    }
}

/* Each number needs a unit, and the units must descend. idle_timeout is at least 100ms. */
TEST(malformed_or_too_short_duration_is_refused)
{
    struct service_config config;
    char reason[CONFIG_REASON_BYTES];
    config_init(&config);
    const struct config_field *duration = config_field_find("idle_timeout");
    static const char *const bad_durations[] = {"",    "s",   "1y",   "1h30", "30m1h", "1s1s", "1M",
                                                "1 s", "-1s", "1.5s", "1sm",  "99ms",  "1500"};

    for (size_t i = 0; i < COUNT_OF(bad_durations); i++)
        ck_assert_msg(!config_field_set(duration, &config, bad_durations[i], reason), "%s",
                      bad_durations[i]);
}

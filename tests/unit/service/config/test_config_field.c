/* The table of settings: each kind of value, with its units and bounds. */
#include <stdio.h>

#include "service/config/config.h"
#include "support.h"

/* Defaults are written in the form in which values are printed, and they are within the bounds. */
TEST(table)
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

/* Every numeric setting is accepted at its bounds and rejected just beyond them. The store's own
 * option check accepts the bounds too. */
TEST(number_bounds)
{
    for (size_t i = 0; i < CONFIG_FIELD_COUNT; i++) {
        const struct config_field *field = &config_fields[i];
        struct service_config config;
        char text[64], reason[CONFIG_REASON_BYTES], shown[CONFIG_TEXT_BYTES];
        if (field->most == 0)
            continue;
        const char *unit = field->kind == CONFIG_MILLISECONDS ? "ms" : "";
        const uint64_t good[] = {field->least, field->most};
        for (size_t g = 0; g < COUNT_OF(good); g++) {
            struct varve_error error = {0};
            config_init(&config);
            snprintf(text, sizeof text, "%llu%s", (unsigned long long)good[g], unit);
            ck_assert_msg(config_field_set(field, &config, text, reason), "%s: %s", field->name,
                          reason);
            /* level0_trigger and level0_stop limit each other, so move the other one out of the
             * way. */
            if (strncmp(field->name, "level0_", 7) == 0) {
                config.engine.level0_trigger = 2;
                config.engine.level0_stop = 1024;
                ck_assert(config_field_set(field, &config, text, reason));
            }
            if (config.engine.compaction_workers == 0) /* auto */
                config.engine.compaction_workers = 1;
            if (config.engine.block_cache_bytes == 0) /* auto */
                config.engine.block_cache_bytes = 1 << 20;
            /* Shrink the memtable and the block cache, so that they fit into the budget. */
            if (strcmp(field->name, "memory_budget") == 0) {
                config.engine.memtable_bytes = 64 << 10;
                config.engine.block_cache_bytes = 1 << 20;
            }
            if (strcmp(field->name, "level0_trigger") == 0 ||
                strcmp(field->name, "level0_stop") == 0 ||
                field->offset >= offsetof(struct service_config, engine))
                ck_assert_msg(varve_options_check(&config.engine, &error) == VARVE_OK, "%s",
                              error.text);
            /* The printed form is read back as the same value. */
            config_field_format(field, &config, shown);
            struct service_config back;
            config_init(&back);
            ck_assert_msg(config_field_set(field, &back, shown, reason), "%s = %s: %s", field->name,
                          shown, reason);
            ck_assert(memcmp((char *)&config + field->offset, (char *)&back + field->offset,
                             sizeof(size_t)) == 0);
        }
        snprintf(text, sizeof text, "%llu%s", (unsigned long long)field->most + 1, unit);
        ck_assert_msg(!config_field_set(field, &config, text, reason), "%s", field->name);
        if (field->least > 0) {
            snprintf(text, sizeof text, "%llu%s", (unsigned long long)field->least - 1, unit);
            ck_assert_msg(!config_field_set(field, &config, text, reason), "%s", field->name);
        }
    }
}

TEST(sizes_and_durations)
{
    static const struct {
        char *text;
        size_t value;
    } sizes[] = {
        {"1024", 1024},     {"2K", 2048},     {"2KiB", 2048},     {"3M", 3u << 20},
        {"3MiB", 3u << 20}, {"1G", 1u << 30}, {"1GiB", 1u << 30}, {"1025", 1025},
    };
    struct service_config config;
    char reason[CONFIG_REASON_BYTES];
    config_init(&config);
    const struct config_field *size = config_field_find("max_body_bytes");
    for (size_t i = 0; i < COUNT_OF(sizes); i++) {
        ck_assert_msg(config_field_set(size, &config, sizes[i].text, reason), "%s", reason);
        ck_assert_uint_eq(config.max_body_bytes, sizes[i].value);
    }
    static const char *const bad_sizes[] = {"",
                                            "K",
                                            "1 K",
                                            "1k",
                                            "1KB",
                                            "1T",
                                            "-1K",
                                            "+1024",
                                            "1.5M",
                                            "0x400",
                                            "1024 ",
                                            " 1024",
                                            "1Kx",
                                            "1KiBB",
                                            "18446744073709551616",
                                            "17179869184G",
                                            "18014398509481984K"};
    for (size_t i = 0; i < COUNT_OF(bad_sizes); i++)
        ck_assert_msg(!config_field_set(size, &config, bad_sizes[i], reason), "%s", bad_sizes[i]);

    static const struct {
        char *text;
        size_t value;
    } durations[] = {{"100ms", 100},  {"2s", 2000},       {"3m", 180000},    {"1500ms", 1500},
                     {"2h", 7200000}, {"1h30m", 5400000}, {"1m1s1ms", 61001}};
    const struct config_field *duration = config_field_find("idle_timeout");
    for (size_t i = 0; i < COUNT_OF(durations); i++) {
        ck_assert_msg(config_field_set(duration, &config, durations[i].text, reason), "%s", reason);
        ck_assert_uint_eq(config.idle_timeout_ms, durations[i].value);
    }
    static const char *const bad_durations[] = {"",    "s",   "1y",   "1h30", "30m1h", "1s1s", "1S",
                                                "1 s", "-1s", "1.5s", "1sm",  "99ms",  "1500"};
    for (size_t i = 0; i < COUNT_OF(bad_durations); i++)
        ck_assert_msg(!config_field_set(duration, &config, bad_durations[i], reason), "%s",
                      bad_durations[i]);
}

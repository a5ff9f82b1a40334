/*
 * What the server tells about itself: INFO, ROLE, CONFIG GET and COMMAND. Client libraries and
 * frameworks parse these replies when they connect, so they have the form of RESP_FOLLOWED_VERSION.
 */
#include "service/resp/handlers.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <varve/stats.h>

#include "base/minmax.h"
#include "service/counters/system_stats.h"

#define SECONDS_PER_DAY 86400
#define NAME_BYTES 32u /* enough for the name of a setting or command */

/* INFO */

/* The text of a reply. Only the fields of the sections that the client asks for are added. */
struct info {
    struct call *call;
    struct buf text;
    bool is_wanted; /* the current section */
    enum varve_status status;
};

static void add_line(struct info *info, const char *format, ...) PRINTF_LIKE(2, 3);
static void add_line(struct info *info, const char *format, ...)
{
    char line[128];
    va_list args;
    va_start(args, format);
    vsnprintf(line, sizeof line, format, args);
    va_end(args);
    if (info->is_wanted && info->status == VARVE_OK)
        info->status = buf_append_format(&info->text, "%s\r\n", line);
}

/* Begins a section of INFO. Its lines are dropped unless the client has asked for it. `name` is the
 * title in lower case. */
static void begin_section(struct info *info, const char *title, const char *name)
{
    const struct call *call = info->call;
    info->is_wanted = call->count == 1;
    for (size_t at = 1; at < call->count; at++)
        info->is_wanted |= call_is(call, at, name) || call_is(call, at, "default") ||
                           call_is(call, at, "all") || call_is(call, at, "everything");
    add_line(info, "%s# %s", info->text.size > 0 ? "\r\n" : "", title);
}

static void add_bytes(struct info *info, const char *name, uint64_t bytes)
{
    double amount = (double)bytes;
    const char *unit = "BKMGTPE";
    for (; amount >= 1024; unit++)
        amount /= 1024;
    add_line(info, "%s:%" PRIu64, name, bytes);
    add_line(info, "%s_human:%.*f%c", name, *unit == 'B' ? 0 : 2, amount, *unit);
}

/* Adds the sections Server, Clients and Memory to the reply to INFO. */
static void add_process(struct info *info, struct service *service, const struct varve_stats *stats)
{
    int64_t uptime_s = time(NULL) - service->started_at;
    begin_section(info, "Server", "server");
    add_line(info, "redis_version:" RESP_FOLLOWED_VERSION);
    add_line(info, "redis_mode:%s", slots_are_enabled(info->call) ? "cluster" : "standalone");
    add_line(info, "varve_version:%s", varve_version());
    add_line(info, "os:Linux");
    add_line(info, "arch_bits:64");
    add_line(info, "process_id:%ld", (long)getpid());
    add_line(info, "run_id:%040" PRIx64, service->random);
    add_line(info, "uptime_in_seconds:%" PRId64, uptime_s);
    add_line(info, "uptime_in_days:%" PRId64, uptime_s / SECONDS_PER_DAY);

    begin_section(info, "Clients", "clients");
    add_line(info, "connected_clients:%zu",
             atomic_load_explicit(&service->connections, memory_order_relaxed));
    add_line(info, "blocked_clients:0");

    /* maxmemory is 0, since programs take it for a limit on the data, which the memory budget is
     * not. */
    struct process_info process = {0};
    begin_section(info, "Memory", "memory");
    if (info->is_wanted) /* otherwise the lines are dropped, so skip the system calls */
        process_info_read(&process);
    add_bytes(info, "used_memory", stats->memory_used_bytes);
    add_bytes(info, "used_memory_rss", process.resident_bytes);
    add_bytes(info, "maxmemory", 0);
    add_line(info, "maxmemory_policy:noeviction");
}

static bool sees_all_keys(const struct info *info)
{
    return access_prefix(&info->call->session->access).size == 0;
}

/* Adds the section Stats to the reply to INFO. */
static void add_counters(struct info *info, const struct service *service,
                         const struct varve_stats *stats)
{
    uint64_t accepted = 0, commands = 0;

    /* The meters of the Redis port's loops follow those of the HTTP loops. */
    for (size_t i = service->loop_count; i < service->meter_count; i++) {
        const struct meter *meter = service->meters[i];
        accepted += atomic_load_explicit(&meter->connections_accepted, memory_order_relaxed);
        commands += atomic_load_explicit(&meter->commands, memory_order_relaxed);
    }
    begin_section(info, "Stats", "stats");
    add_line(info, "total_connections_received:%" PRIu64, accepted);
    add_line(info, "total_commands_processed:%" PRIu64, commands);
    add_line(info, "evicted_keys:0");
    if (!sees_all_keys(info)) /* a token with a prefix must not learn about other keys */
        return;
    add_line(info, "keyspace_hits:%" PRIu64, stats->gets_found);
    add_line(info, "keyspace_misses:%" PRIu64, left_of(stats->gets, stats->gets_found));
}

/* Adds the section Keyspace. Its number of keys is an upper bound, because it includes old versions
 * and tombstones. */
static void add_keyspace(struct info *info, const struct varve_stats *stats)
{
    uint64_t entries = stats->memtable_entries;
    for (size_t i = 0; i < VARVE_LEVELS_MAX; i++)
        entries += stats->levels[i].entries;
    begin_section(info, "Keyspace", "keyspace");
    if (entries > 0 && sees_all_keys(info))
        add_line(info, "db0:keys=%" PRIu64 ",expires=%" PRIu64 ",avg_ttl=0", entries,
                 stats->expiring_entries);
}

/* INFO [section...]: replies with a text of Redis's fields, as far as client libraries read them.
 * Fields for features that varve lacks have fixed values. */
enum varve_status info_info(struct call *call)
{
    struct service *service = call->session->loop->service;
    struct info info = {.call = call};
    struct varve_stats stats = {0};
    if (call->db != NULL)
        varve_stats_read(call->db, &stats);
    add_process(&info, service, &stats);
    begin_section(&info, "Persistence", "persistence");
    add_line(&info, "loading:%d", call->db == NULL);
    add_line(&info, "rdb_bgsave_in_progress:0");
    add_line(&info, "aof_enabled:1");
    add_line(&info, "aof_rewrite_in_progress:0");
    add_line(&info, "aof_last_write_status:%s", stats.writes_failure == VARVE_OK ? "ok" : "err");
    add_counters(&info, service, &stats);
    begin_section(&info, "Replication", "replication");
    add_line(&info, "role:master");
    add_line(&info, "connected_slaves:0");
    begin_section(&info, "Cluster", "cluster");
    add_line(&info, "cluster_enabled:%d", slots_are_enabled(call));
    add_keyspace(&info, &stats);
    if (info.status == VARVE_OK)
        info.status = call_reply_value(call, buf_slice(&info.text));
    buf_deinit(&info.text);
    return info.status;
}

enum varve_status info_role(struct call *call)
{
    reply_array(call->reply, 3);
    reply_text(call->reply, "master");
    reply_integer(call->reply, 0); /* the offset of replication */
    reply_array(call->reply, 0);   /* the replicas */
    return VARVE_OK;
}

/* CONFIG GET */

/* Patterns for names are so short that matching them needs no pause. */
#define SETTING_PATTERNS_BYTES 512u
#define COMMAND_PATTERN_BYTES 128u

/* Returns whether the glob pattern in argument `at` matches `name`. The name is in lower case, and
 * is also tried in upper case. */
static bool matches_name(const struct call *call, size_t at, const char *name)
{
    struct varve_slice pattern = call_argument(call, at);
    struct work work = {.place = WORK_UNBOUNDED};
    struct pattern_match match = {0};
    char upper[NAME_BYTES];
    size_t size = 0;
    for (; name[size] != '\0' && size < sizeof upper; size++)
        upper[size] = (char)(name[size] - (name[size] >= 'a' && name[size] <= 'z' ? 'a' - 'A' : 0));
    bool matches = command_word_is(pattern, name) ||
                   pattern_match(&match, pattern, varve_slice_str(name), &work) == VARVE_OK ||
                   pattern_match(&match, pattern, varve_slice_of(upper, size), &work) == VARVE_OK;
    work_charge(&call->session->work, work.spent);
    return matches;
}

/* CONFIG GET pattern...: replies with those of a few Redis settings whose names match. Frameworks
 * read them when they connect. They cannot be changed. */
enum varve_status info_config(struct call *call)
{
    bool syncs = call->session->loop->service->config->engine.sync_writes;
    struct {
        const char *name, *value;
        bool is_wanted;
    } settings[] = {
        {.name = "appendonly", .value = "yes"},
        {.name = "appendfsync", .value = syncs ? "always" : "no"},
        {.name = "cluster-enabled", .value = slots_are_enabled(call) ? "yes" : "no"},
        {.name = "databases", .value = "1"},
        {.name = "maxmemory", .value = "0"},
        {.name = "maxmemory-policy", .value = "noeviction"},
        {.name = "notify-keyspace-events", .value = ""},
        {.name = "save", .value = ""},
        {.name = "timeout", .value = "0"},
    };
    size_t count = 0;
    if (call->count < 3 || !call_is(call, 1, "get"))
        return call_refuse(call, "ERR only CONFIG GET is supported: varved has its own settings");

    size_t bytes = 0;
    for (size_t at = 2; at < call->count; at++)
        bytes += 1 + call->arguments[at].size;
    if (bytes > SETTING_PATTERNS_BYTES)
        return call_refuse(call, "ERR the patterns are too long");

    /* A reply begins with its count, so the settings are chosen first. */
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        for (size_t at = 2; at < call->count; at++)
            settings[i].is_wanted |= matches_name(call, at, settings[i].name);
        if (settings[i].is_wanted)
            count++;
    }

    reply_map(call->reply, count);
    for (size_t i = 0; i < ARRAY_COUNT(settings); i++) {
        if (settings[i].is_wanted)
            reply_text_pair(call->reply, settings[i].name, settings[i].value);
    }
    return VARVE_OK;
}

/* COMMAND. All that it tells of a command follows from the command's row in the table. */

/* A word of a set, which is left out unless it applies. */
struct word {
    const char *text;
    bool is_applicable;
};

static void reply_applicable_words(struct reply *reply, const struct word *words, size_t count)
{
    size_t applying = 0;
    for (size_t i = 0; i < count; i++)
        applying += words[i].is_applicable;
    reply_set(reply, applying);
    for (size_t i = 0; i < count; i++) {
        if (words[i].is_applicable)
            reply_simple(reply, words[i].text);
    }
}

static bool writes(const struct command *command)
{
    return (command->scopes & TOKEN_WRITE) != 0;
}

static bool only_reads(const struct command *command)
{
    return command_uses_data(command) && !writes(command);
}

static void describe_key_flags(struct reply *reply, const struct command *command)
{
    const struct word flags[] = {
        {writes(command) ? "RW" : "RO", true},
        {"access", (command->scopes & TOKEN_READ) != 0},
        {"update", writes(command)},
    };
    reply_applicable_words(reply, flags, ARRAY_COUNT(flags));
}

/* Begins a member of a key specification: a method and a map of its `count` parameters. */
static void begin_method(struct reply *reply, const char *name, const char *type, size_t count)
{
    reply_text(reply, name);
    reply_map(reply, 2);
    reply_text_pair(reply, "type", type);
    reply_text(reply, "spec");
    reply_map(reply, count);
}

/* Writes Redis's key specification of a command for COMMAND INFO: where its keys are among the
 * arguments. The set is empty for a command without keys. */
static void describe_keys(struct reply *reply, const struct command *command)
{
    reply_set(reply, command->first_key > 0);
    if (command->first_key == 0)
        return;
    reply_map(reply, 3);
    reply_text(reply, "flags");
    describe_key_flags(reply, command);
    begin_method(reply, "begin_search", "index", 1);
    reply_integer_pair(reply, "index", command->first_key);
    begin_method(reply, "find_keys", "range", 3);
    reply_integer_pair(reply, "lastkey",
                       command->last_key < 0 ? -1 : command->last_key - command->first_key);
    reply_integer_pair(reply, "keystep", command->key_step);
    reply_integer_pair(reply, "limit", 0);
}

#define CATEGORY_COUNT 7u

static void find_categories(const struct command *command, struct word ret[CATEGORY_COUNT])
{
    bool walks = (command->flags & COMMAND_WALKS) != 0;
    ret[0] = (struct word){"@read", only_reads(command)};
    ret[1] = (struct word){"@write", writes(command)};
    ret[2] = (struct word){"@string", command->first_key > 0};
    ret[3] = (struct word){"@keyspace", command_uses_data(command) && command->first_key == 0};
    ret[4] = (struct word){"@connection", !command_uses_data(command)};
    ret[5] = (struct word){"@dangerous", (command->scopes & TOKEN_ADMIN) != 0};
    ret[6] = (struct word){walks ? "@slow" : "@fast", true};
}

/* Writes a command's entry in the reply to COMMAND or COMMAND INFO: Redis's array of ten
 * elements. */
static void describe_command(struct reply *reply, const struct command *command)
{
    struct word categories[CATEGORY_COUNT];
    const struct word flags[] = {
        {"write", writes(command)},
        {"readonly", only_reads(command)},
        {"loading", (command->flags & COMMAND_STORELESS) != 0},
        {"fast", (command->flags & COMMAND_WALKS) == 0},
        {"no_auth", (command->flags & COMMAND_NO_AUTH) != 0},
        {"no_multi", (command->flags & (COMMAND_WALKS | COMMAND_NO_MULTI)) != 0},
    };
    find_categories(command, categories);
    reply_array(reply, 10);
    reply_text(reply, command->name);
    reply_integer(reply, command->arity);
    reply_applicable_words(reply, flags, ARRAY_COUNT(flags));
    reply_integer(reply, command->first_key);
    reply_integer(reply, command->last_key);
    reply_integer(reply, command->key_step);
    reply_applicable_words(reply, categories, CATEGORY_COUNT);
    reply_set(reply, 0); /* tips for proxies */
    describe_keys(reply, command);
    reply_set(reply, 0); /* subcommands */
}

static const char *group_of(const struct command *command)
{
    if (command->first_key > 0)
        return "string";
    return command_uses_data(command) ? "generic" : "connection";
}

static void document_command(struct reply *reply, const struct command *command)
{
    reply_text(reply, command->name);
    reply_map(reply, 3);
    reply_text_pair(reply, "summary", "As in Redis; redis.md of varve says what differs");
    reply_text_pair(reply, "since", RESP_FOLLOWED_VERSION);
    reply_text_pair(reply, "group", group_of(command));
}

static void name_command(struct reply *reply, const struct command *command)
{
    reply_text(reply, command->name);
}

/* Returns whether the arguments of COMMAND DOCS or COMMAND LIST select this command. */
static bool is_selected(const struct call *call, const struct command *command)
{
    struct word categories[CATEGORY_COUNT];
    bool found = false;
    if ((command->flags & COMMAND_LINE_ONLY) != 0)
        return false;
    if (call->count <= 2) /* there are neither names nor a filter */
        return true;

    /* COMMAND DOCS name... */
    if (call_is(call, 1, "docs")) {
        for (size_t at = 2; at < call->count; at++)
            found |= call_is(call, at, command->name);
        return found;
    }

    /* COMMAND LIST FILTERBY kind value. A category is given without its @. MODULE selects
     * nothing. */
    if (call_is(call, 3, "pattern"))
        return matches_name(call, 4, command->name);
    find_categories(command, categories);
    for (size_t i = 0; call_is(call, 3, "aclcat") && i < CATEGORY_COUNT; i++)
        found |= categories[i].is_applicable && call_is(call, 4, categories[i].text + 1);
    return found;
}

static size_t count_selected(const struct call *call, const struct command_table *table)
{
    size_t count = 0;
    for (size_t i = 0; i < table->count; i++)
        count += is_selected(call, &table->rows[i]);
    return count;
}

/* Replies with the commands that the arguments select. `begin` writes the head of the array or map,
 * and `reply_one` each element. */
static enum varve_status reply_selected(struct call *call, const struct command_table *table,
                                        void (*begin)(struct reply *, size_t),
                                        void (*reply_one)(struct reply *, const struct command *))
{
    begin(call->reply, count_selected(call, table));
    for (size_t i = 0; i < table->count; i++) {
        if (is_selected(call, &table->rows[i]))
            reply_one(call->reply, &table->rows[i]);
    }
    return call_charge_reply(call);
}

/* COMMAND INFO name...: describes each of these commands, or writes null for an unknown one. */
static enum varve_status describe_named(struct call *call, const struct command_table *table)
{
    reply_array(call->reply, call->count - 2);
    for (size_t at = 2; at < call->count; at++) {
        const struct command *command =
            command_find(table, call_argument(call, at), /* is_line */ false);
        if (command != NULL)
            describe_command(call->reply, command);
        else
            reply_null(call->reply);
        RETURN_UNLESS_OK(call_charge_reply(call));
    }
    return VARVE_OK;
}

/* COMMAND GETKEYS name argument...: replies with those of the arguments that are keys of that
 * command. `with_flags` is for GETKEYSANDFLAGS, which pairs each key with how it is used. */
static enum varve_status reply_getkeys(struct call *call, const struct command_table *table,
                                       bool with_flags)
{
    const struct command *command =
        command_find(table, call_argument(call, 2), /* is_line */ false);
    size_t count = call->count - 2;
    if (command == NULL)
        return call_refuse(call, "ERR Invalid command specified");
    if (command->first_key == 0)
        return call_refuse(call, "ERR The command has no key arguments");
    if (!command_takes(command, count))
        return call_refuse(call, "ERR Invalid number of arguments specified for command");

    size_t first = (size_t)command->first_key, step = (size_t)command->key_step;
    size_t last = command_last_key(command, count);
    enum varve_status status = VARVE_OK;
    reply_array(call->reply, (last - first) / step + 1);
    for (size_t at = first; status == VARVE_OK && at <= last; at += step) {
        if (with_flags)
            reply_array(call->reply, 2);
        status = call_reply_value(call, call_argument(call, 2 + at));
        if (with_flags)
            describe_key_flags(call->reply, command);
    }
    return status;
}

static bool has_filter(const struct call *call)
{
    return call->count == 5 && call_is(call, 2, "filterby") &&
           (call_is(call, 3, "pattern") || call_is(call, 3, "aclcat") ||
            call_is(call, 3, "module"));
}

enum varve_status info_command(struct call *call, const struct command_table *table)
{
    if (call->count == 1 || (call->count == 2 && call_is(call, 1, "info")))
        return reply_selected(call, table, reply_array, describe_command);
    if (call_is(call, 1, "info"))
        return describe_named(call, table);
    if (call_is(call, 1, "docs"))
        return reply_selected(call, table, reply_map, document_command);
    if (call_is(call, 1, "list")) {
        if (call_argument(call, call->count - 1).size > COMMAND_PATTERN_BYTES)
            return call_refuse(call, "ERR the pattern is too long");
        if (call->count != 2 && !has_filter(call))
            return call_refuse_syntax(call);
        return reply_selected(call, table, reply_array, name_command);
    }
    if (call->count > 2 && (call_is(call, 1, "getkeys") || call_is(call, 1, "getkeysandflags")))
        return reply_getkeys(call, table, /* with_flags */ !call_is(call, 1, "getkeys"));
    if (call->count > 2 || !call_is(call, 1, "count"))
        return call_refuse(call, "ERR unknown subcommand or wrong number of arguments for COMMAND");
    reply_integer(call->reply, (int64_t)count_selected(call, table));
    return VARVE_OK;
}

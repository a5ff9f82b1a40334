/* The log gets only a command's keys, and its name as the table of commands spells it. So it never
 * gets a value or a password. */
#include "service/resp/command_log.h"

#include <assert.h>
#include <string.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "service/config/limits.h"

/* Appends the current command's keys to `served_keys`, for its log line: the first key, or all of
 * them if `logs_keys` is set. */
static void note_keys(struct session *session, struct served_command *served)
{
    const struct command *command = served->command;
    const struct varve_slice *arguments = (const void *)session->arguments.data;
    const size_t count = command_input_count(&session->input);
    served->first_key = session->served_keys.size / sizeof *arguments;

    /* With a wrong number of arguments, a value may be in the place of a key. */
    if (command == NULL || command->first_key == 0 || !command_takes(command, count))
        return;
    const size_t end =
        session->logs_keys && command->last_key < 0 ? count : (size_t)command->first_key + 1;
    for (size_t at = (size_t)command->first_key; at < end; at += (size_t)command->key_step) {
        if (buf_append(&session->served_keys, &arguments[at], sizeof *arguments) == VARVE_OK)
            served->key_count++;
    }
}

void command_log_note(struct session *session)
{
    struct served_command *served = &session->current;
    served->bytes_in = session->input.at;
    memcpy(served->error_code, session->reply.error_code, sizeof served->error_code);
    note_keys(session, served);
    (void)!buf_append(&session->served_commands, served, sizeof *served);

    session->reply.error_code[0] = '\0';
    *served = (struct served_command){0};
}

/* Returns the status that HTTP has for such a result, so that one filter fits both ports. */
static unsigned http_status_of(const struct served_command *served)
{
    static const struct {
        const char *error_code;
        unsigned status;
    } statuses[] = {{"", 200},          {"ERR", 400},     {"EXECABORT", 400},
                    {"CROSSSLOT", 400}, {"NOPROTO", 400}, {"NOAUTH", 401},
                    {"WRONGPASS", 401}, {"NOPERM", 403},  {"MOVED", 421}};
    if (served->is_queued)
        return 202;
    for (size_t i = 0; i < ARRAY_COUNT(statuses); i++) {
        if (strcmp(served->error_code, statuses[i].error_code) == 0)
            return statuses[i].status;
    }
    return 503;
}

/* Describes a served command in the terms of HTTP's request log, and passes it to the event loop,
 * which decides whether to write the line. `revision` is that of the pipeline's commit. */
static void log_command(struct session *session, const struct served_command *served,
                        uint64_t revision, uint64_t duration_us)
{
    const struct command *command = served->command;
    const struct varve_slice *keys = (const void *)session->served_keys.data;
    char id[SESSION_ID_BYTES];
    struct logger_request line = {
        .access = session_describe(session, command != NULL ? command->name : "-",
                                   served->has_token ? session->access.name : "", id),
        .bytes_in = served->bytes_in,
        .duration_us = duration_us,
        .is_slow = event_loop_is_slow(session->loop, duration_us),
    };
    if (served->key_count > 0)
        line.keys = (struct logger_keys){keys + served->first_key, served->key_count, sizeof *keys};

    line.access.status = http_status_of(served);
    line.access.outcome = served->is_queued ? "queued" : "ok";
    if (served->error_code[0] != '\0')
        line.access.outcome = served->error_code;
    if (served->is_in_commit)
        line.access.revision = revision;

    const bool is_write =
        served->is_in_commit || (command != NULL && (command->flags & COMMAND_WRITES) != 0);
    event_loop_log_request(session->loop, &session->peer.address, is_write, line);
}

void command_log_flush(struct session *session, uint64_t revision)
{
    struct event_loop *loop = session->loop;
    const struct served_command *served = (const void *)session->served_commands.data;
    const size_t count = session->served_commands.size / sizeof *served;
    assert(!session->in_pipeline); /* a failed commit could still take its commands back */
    if (count == 0)
        return;

    /* The commands have arrived together, and their replies leave together. */
    const uint64_t duration_us = left_of(monotonic_us(), session->started_us);
    meter_record_commands(&loop->meter, count, duration_us);

    const bool may_log = event_loop_may_log(loop, duration_us);
    size_t with_token = 0;
    for (size_t i = 0; i < count; i++) {
        with_token += served[i].has_token;
        if (may_log)
            log_command(session, &served[i], revision, duration_us);
    }
    quota_count_requests(&loop->service->quotas, &session->peer.place, with_token);

    buf_clear(&session->served_commands);
    buf_clear(&session->served_keys);
    if (session->served_commands.capacity + session->served_keys.capacity > SESSION_LIST_BYTES) {
        buf_deinit(&session->served_commands);
        buf_deinit(&session->served_keys);
    }
}

/*
 * Roles, single sign-on and instance metadata work through AWS's own tool, which the profile names
 * as its `credential_process`.
 */
#include "offsite/storage/aws_credentials.h"

#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#include "base/slice.h"
#include "base/text/shell_quote.h"
#include "format/filename.h"
#include "os/process/subprocess.h"
#include "os/secret_file.h"
#include "os/utc.h"
#include "json/jansson_tree.h"

#define TEXT_BYTES_MAX ((size_t)1 << 20) /* of a file */
#define PROCESS_TIMEOUT_MS 60000
#define NAME_BYTES 256u /* of a section or a setting; the patterns for sscanf depend on it */

struct search {
    const char *profile;
    struct aws_credentials found;
    char command[CREDENTIAL_BYTES];
    char services[CREDENTIAL_BYTES]; /* names the section with the endpoints of single services */
    char s3_endpoint[CREDENTIAL_BYTES];
    bool is_listed; /* a file has a section for the profile */
    bool has_role;
    bool is_malformed; /* a value is too long, or could end a header line */
    struct varve_error *error;
};

const char *aws_variable(const char *name, const char *other)
{
    const char *text = getenv(name);
    if ((text == NULL || text[0] == '\0') && other != NULL)
        text = getenv(other);
    return text != NULL && text[0] != '\0' ? text : NULL;
}

/* Copies a value, and sets is_malformed if it is too long or has a control character. */
static void value_set(struct search *search, char to[CREDENTIAL_BYTES], struct varve_slice value)
{
    for (size_t i = 0; i < value.size; i++)
        if (value.data[i] < ' ' || i + 1 >= CREDENTIAL_BYTES)
            search->is_malformed = true;
    snprintf(to, CREDENTIAL_BYTES, "%.*s", (int)value.size, (const char *)value.data);
}

/* Stores the keys as the result of the search. `token` may be NULL. */
static void keys_set(struct search *search, const char *key_id, const char *secret,
                     const char *token)
{
    value_set(search, search->found.key_id, varve_slice_str(key_id));
    value_set(search, search->found.secret, varve_slice_str(secret));
    value_set(search, search->found.token, varve_slice_str(token != NULL ? token : ""));
}

/* Stores one setting of the profile in `search`. Ignores those that are not needed for S3. */
static void setting_store(struct search *search, const char *name, struct varve_slice value)
{
    if (strcasecmp(name, "aws_access_key_id") == 0)
        value_set(search, search->found.key_id, value);
    else if (strcasecmp(name, "aws_secret_access_key") == 0)
        value_set(search, search->found.secret, value);
    else if (strcasecmp(name, "aws_session_token") == 0)
        value_set(search, search->found.token, value);
    else if (strcasecmp(name, "region") == 0)
        value_set(search, search->found.region, value);
    else if (strcasecmp(name, "endpoint_url") == 0)
        value_set(search, search->found.endpoint, value);
    else if (strcasecmp(name, "services") == 0)
        value_set(search, search->services, value);
    else if (strcasecmp(name, "credential_process") == 0)
        value_set(search, search->command, value);
    else if (strcasecmp(name, "role_arn") == 0)
        search->has_role = true;
}

/* Parses a line that begins a section: [`kind` TITLE] or [TITLE]. Returns false for any other. */
static bool heading_parse(const char *line, const char *kind, char ret_title[NAME_BYTES])
{
    char word[16];
    if (sscanf(line, " [%15[a-z]%*[ ]%255[^]]", word, ret_title) == 2 && strcmp(word, kind) == 0)
        return true;
    return sscanf(line, " [%255[^]]", ret_title) == 1;
}

/* Stores the settings of the section [`kind` `title`] or [`title`] from `text`, one of AWS's shared
 * files. A setting is `name = value`. One without a value names a service, and the lines that are
 * indented further apply only to that service:
 *
 *     s3 =
 *       endpoint_url = https://example.com */
static void section_parse(struct search *search, const char *text, const char *kind,
                          const char *title)
{
    bool is_inside = false, is_for_s3 = false;
    size_t service_indent = SIZE_MAX; /* SIZE_MAX: the last setting has named no service */
    while (*text != '\0') {
        char line[2 * CREDENTIAL_BYTES], name[NAME_BYTES];
        const size_t size = strcspn(text, "\r\n");
        snprintf(line, sizeof line, "%.*s", (int)size, text);
        text += size + strspn(text + size, "\r\n");

        if (heading_parse(line, kind, name)) {
            is_inside = slice_is(slice_trim(varve_slice_str(name)), title);
            search->is_listed |= is_inside;
            service_indent = SIZE_MAX;
        }

        /* Skip other sections, comments (# or ;), and lines that do not begin with "name =". */
        int value_at = 0;
        if (!is_inside || sscanf(line, " %255[^#;= \t] =%n", name, &value_at) != 1 || value_at == 0)
            continue;

        const struct varve_slice value = slice_trim(varve_slice_str(line + value_at));
        const size_t indent = strspn(line, " \t");
        if (indent <= service_indent) { /* not nested under a service */
            service_indent = value.size == 0 ? indent : SIZE_MAX;
            is_for_s3 = strcasecmp(name, "s3") == 0;
            setting_store(search, name, value);
        } else if (is_for_s3 && strcasecmp(name, "endpoint_url") == 0) {
            value_set(search, search->s3_endpoint, value);
        }
    }
}

/* Stores the profile's settings from one of AWS's shared files: the one that the environment
 * variable `variable` names, or else ~/.aws/`leaf`. A missing file is no failure. */
static enum varve_status shared_file_read(struct search *search, const char *variable,
                                          const char *leaf)
{
    char in_home[FILENAME_BYTES_MAX];
    const char *path = aws_variable(variable, NULL), *home = aws_variable("HOME", NULL);
    if (path == NULL && home == NULL)
        return VARVE_OK;
    if (path == NULL) {
        snprintf(in_home, sizeof in_home, "%s/.aws/%s", home, leaf);
        path = in_home;
    }

    struct buf text = {0};
    enum varve_status status =
        secret_file_read(path, SECRET_FILE_ANY, TEXT_BYTES_MAX, &text, search->error);
    if (status == VARVE_OK && buf_append_byte(&text, 0) != VARVE_OK)
        status = error_no_memory(search->error);
    if (status == VARVE_OK)
        section_parse(search, (const char *)text.data, "profile", search->profile);

    /* The profile may name a second section, which has the endpoints of single services. */
    if (status == VARVE_OK && search->services[0] != '\0')
        section_parse(search, (const char *)text.data, "services", search->services);
    buf_deinit(&text);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Runs the profile's credential_process, and stores the keys from the JSON that it prints. */
static enum varve_status credential_process_run(struct search *search)
{
    struct buf output = {0};
    struct varve_error error = {0};
    char *const arguments[] = {"/bin/sh", "-c", search->command, NULL};
    const bool has_run = subprocess_run(arguments, PROCESS_TIMEOUT_MS, &output, &error) == VARVE_OK;
    const char *problem = has_run ? NULL : error.text;
    json_t *json = has_run ? tree_load(varve_slice_str((const char *)output.data), 0, NULL) : NULL;
    const char *key_id = json_string_value(json_object_get(json, "AccessKeyId"));
    const char *secret = json_string_value(json_object_get(json, "SecretAccessKey"));
    const char *expiry = json_string_value(json_object_get(json, "Expiration"));

    if (problem == NULL && (json_integer_value(json_object_get(json, "Version")) != 1 ||
                            key_id == NULL || secret == NULL))
        problem = "it must print JSON with Version 1, AccessKeyId and SecretAccessKey";
    if (problem == NULL && expiry != NULL &&
        !utc_parse(varve_slice_str(expiry), &search->found.expires_ms))
        problem = "its Expiration is not a timestamp with a time zone";
    if (problem == NULL)
        keys_set(search, key_id, secret, json_string_value(json_object_get(json, "SessionToken")));
    json_decref(json);
    buf_deinit(&output);

    if (problem != NULL)
        return error_set(search->error, VARVE_INVALID,
                         "credential_process failed for profile %s: %s", search->profile, problem);
    return VARVE_OK;
}

/* Reads the profile from both shared files. The second one takes precedence. */
static enum varve_status profile_read(struct search *search)
{
    RETURN_UNLESS_OK(shared_file_read(search, "AWS_CONFIG_FILE", "config"));
    RETURN_UNLESS_OK(shared_file_read(search, "AWS_SHARED_CREDENTIALS_FILE", "credentials"));
    if (search->s3_endpoint[0] != '\0')
        memcpy(search->found.endpoint, search->s3_endpoint, CREDENTIAL_BYTES);
    return VARVE_OK;
}

/* Uses the keys of the profile, or else asks its process for some. */
static enum varve_status profile_keys_use(struct search *search)
{
    /* Any keys in such a profile belong to the user who assumes the role. */
    char word[SHELL_WORD_BYTES];
    if (search->has_role)
        return error_set(search->error, VARVE_INVALID,
                         "to assume a role, use a second profile with credential_process = aws "
                         "configure export-credentials --profile %s",
                         shell_quote(search->profile, "PROFILE", word));
    search->found.is_renewable = true;
    if (search->found.key_id[0] != '\0' || search->command[0] == '\0')
        return VARVE_OK;
    return credential_process_run(search);
}

enum varve_status aws_credentials_read(struct aws_credentials *credentials,
                                       struct varve_error *ret_error)
{
    const char *profile = aws_variable("AWS_PROFILE", "AWS_DEFAULT_PROFILE");
    const char *key_id = aws_variable("AWS_ACCESS_KEY_ID", NULL);
    const char *secret = aws_variable("AWS_SECRET_ACCESS_KEY", NULL);
    struct search search = {.profile = profile != NULL ? profile : "default", .error = ret_error};
    const bool has_keys = key_id != NULL || secret != NULL;

    /* Read the profile even if the environment has the keys, because it may have the region and the
     * endpoint. Unreadable files are then no error, unless the user has named a profile or a
     * file. */
    const enum varve_status status = profile_read(&search);
    const bool needs_files =
        !has_keys || profile != NULL || aws_variable("AWS_CONFIG_FILE", NULL) != NULL;
    if (status != VARVE_OK && needs_files)
        return status;

    /* A mistyped name must not send the backup to Amazon instead of the profile's endpoint. */
    if (profile != NULL && !search.is_listed)
        return error_set(ret_error, VARVE_INVALID,
                         "profile %s not found in the AWS config and credentials files", profile);

    /* Keys in the environment come first. If one of the two is missing, fail below instead of using
     * the profile's keys. */
    if (has_keys)
        keys_set(&search, key_id != NULL ? key_id : "", secret != NULL ? secret : "",
                 aws_variable("AWS_SESSION_TOKEN", NULL));
    else
        RETURN_UNLESS_OK(profile_keys_use(&search));

    if (search.is_malformed)
        return error_set(ret_error, VARVE_INVALID,
                         "an S3 credential is too long or contains a control character");
    if (search.found.key_id[0] == '\0' || search.found.secret[0] == '\0')
        return error_set(ret_error, VARVE_INVALID,
                         "S3 needs credentials: set both AWS_ACCESS_KEY_ID and "
                         "AWS_SECRET_ACCESS_KEY, or add access keys or a credential_process to "
                         "profile %s in the AWS config or credentials file",
                         search.profile);
    *credentials = search.found;
    return VARVE_OK;
}

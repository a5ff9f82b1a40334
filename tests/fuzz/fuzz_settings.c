/*
 * Fuzz target: the files that an operator edits or copies: the configuration, the tokens and the
 * file list of a backup. The first byte selects one of them: 't' the tokens, 'b' the list, and any
 * other the configuration.
 */
#include <string.h>

#include "base/crc32c.h"
#include "format/backup_list.h"
#include "fuzz.h"
#include "must.h"
#include "service/config/config.h"
#include "service/config/limits.h"
#include "service/config/managed_token_list.h"

#define LINE_BYTES_MAX 4095 /* without its line feed; LINE_BYTES - 1 in service/config/load.c */

static const char *const seeds[] = {
    "clisten = [::1]:7070\nmemtable_bytes = 64MiB\n[a]\nlog_level=debug # x\n",
    "cserver_names = a.example:80, b\ncors_origins = https://a.example\nsync = false\n",
    "cdata_dir = \"it's #1\"\nbackup_dir = 'a\\$b'  # c\ntoken_file = x' \"y\n",
    ("tapp read,write "
     "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824\n# note\n"),
    "b",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append(out, seeds[which], strlen(seeds[which])));
    return true;
}

/* Loads the text as a configuration file. A failure must have a reason. */
static enum varve_status load(struct varve_slice text, struct service_config *ret_config)
{
    char name[] = "varved", flag[] = "--config", path[4096];
    char *arguments[] = {name, flag, path, NULL};
    enum config_action action = CONFIG_RUN;
    struct varve_error error = {0};
    must(strlen(fuzz_path()) < sizeof path);
    strcpy(path, fuzz_path());
    fuzz_file_write(text.data, text.size);
    enum varve_status status =
        config_load(ret_config, ARRAY_COUNT(arguments) - 1, arguments, NULL, &action, &error);
    must(status == VARVE_OK || error.text[0] != 0);
    return status;
}

/* True if a line is too long for a configuration file. Command-line flags have no such limit. */
static bool has_long_line(struct varve_slice text)
{
    const uint8_t *at = text.data, *end = at + text.size;
    while (at < end) {
        const uint8_t *next = memchr(at, '\n', (size_t)(end - at));
        if (next == NULL || next - at > LINE_BYTES_MAX)
            return true;
        at = next + 1;
    }
    return false;
}

/* The printed form of a valid configuration must load as the same configuration. */
static void try_config(struct varve_slice text)
{
    static struct service_config config, again;
    struct buf first = {0}, second = {0};
    if (load(text, &config) != VARVE_OK)
        return;
    must_ok(config_print(&config, &first));
    if (!has_long_line(buf_slice(&first))) {
        must_ok(load(buf_slice(&first), &again));
        must_ok(config_print(&again, &second));
        must(varve_slice_compare(buf_slice(&first), buf_slice(&second)) == 0);
    }
    buf_deinit(&first);
    buf_deinit(&second);
}

static void try_tokens(struct varve_slice text)
{
    struct token_list *list = NULL;
    struct varve_error error = {0};
    if (token_list_parse(text, &list, &error) == VARVE_OK)
        must(token_list_count(list) <= LIMIT_TOKENS);
    else
        must(error.text[0] != 0);

    /* As a managed list, the tokens come back unchanged, and a truncation is noticed. */
    struct buf encoded = {0};
    struct token_list *decoded = NULL;
    if (list != NULL && token_list_anonymous(list) == NULL) {
        must(managed_list_encode(list, /* version */ 7, &encoded) == VARVE_OK);
        must(managed_list_decode(buf_slice(&encoded), &decoded) == VARVE_OK);
        must(token_list_count(decoded) == token_list_count(list));
        for (size_t i = 0; i < token_list_count(list); i++)
            must(token_list_has(decoded, token_list_at(list, i)));
        const size_t truncated_bytes = text.size % encoded.size; /* any, as long as it is shorter */
        must(managed_list_version(varve_slice_of(encoded.data, truncated_bytes)) == 0);
    }
    buf_deinit(&encoded);
    token_list_free(decoded);
    token_list_free(list);
}

/* Decodes the text as a backup's file list: first as it is, then with a correct checksum line
 * appended. */
static void try_backup_list(struct varve_slice text)
{
    struct backup_list list = {0};
    struct buf summed = {0};
    if (backup_list_decode(text, &list) == VARVE_OK)
        backup_list_deinit(&list);
    must_ok(buf_append_slice(&summed, text));
    must_ok(buf_append_format(&summed, "crc32c=%08x\n", crc32c_extend(0, text.data, text.size)));
    list = (struct backup_list){0};
    if (backup_list_decode(buf_slice(&summed), &list) == VARVE_OK)
        backup_list_deinit(&list);
    buf_deinit(&summed);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    struct varve_slice text = varve_slice_of(data + 1, size - 1);
    if (data[0] == 't')
        try_tokens(text);
    else if (data[0] == 'b')
        try_backup_list(text);
    else
        try_config(text);
    return 0;
}

/* The template is split in place: each brace of a placeholder becomes the end of a string. */
#include "programs/cli/import/key_template.h"

#include <stdlib.h>
#include <string.h>

void key_template_deinit(struct key_template *template)
{
    free(template->text);
    free(template->fields);
}

/* Parses the text between two braces, and cuts any width off it. */
static struct import_field parse_placeholder(char *name, bool has_ids)
{
    struct import_field field = {.name = name};
    char *colon = strrchr(name, ':');
    if (colon != NULL && colon[1] == '0' && colon[1 + strspn(colon + 1, "0123456789")] == '\0')
        field.width = strtoul(colon + 1, NULL, 10);
    if (field.width > 0)
        *colon = '\0';

    if (strcmp(name, "#record") == 0)
        field.source = FIELD_RECORD_NUMBER;
    if (has_ids && strcmp(name, "#id") == 0)
        field.source = FIELD_RECORD_ID;
    return field;
}

enum varve_status key_template_parse(const char *text, bool has_ids,
                                     struct key_template *ret_template)
{
    char *to = ret_template->text = strdup(text);
    ret_template->fields = calloc(strlen(text) / strlen("{}") + 1, sizeof *ret_template->fields);
    if (to == NULL || ret_template->fields == NULL)
        return status_raise(VARVE_NO_MEMORY);
    if (strpbrk(text, "{}") == NULL) {
        ret_template->prefix = "";
        ret_template->fields[ret_template->count++] = (struct import_field){to, .suffix = ""};
        return VARVE_OK;
    }

    ret_template->prefix = to;
    while (text[0] != '\0') {
        const bool is_brace = text[0] == '{' || text[0] == '}';
        if (!is_brace || text[1] == text[0]) {
            *to++ = text[0];
            text += is_brace ? 2 : 1;
            continue;
        }

        const size_t size = strcspn(text + 1, "{}");
        if (text[0] != '{' || text[1 + size] != '}')
            return status_raise(VARVE_INVALID);
        *to++ = '\0';
        memcpy(to, text + 1, size);
        to[size] = '\0';
        struct import_field *field = &ret_template->fields[ret_template->count++];
        *field = parse_placeholder(to, has_ids);
        to += size + 1;
        field->suffix = to;
        text += size + strlen("{}");
    }
    *to = '\0';
    return ret_template->count > 0 ? VARVE_OK : status_raise(VARVE_INVALID);
}

bool key_template_uses_fields(const struct key_template *template)
{
    for (size_t i = 0; i < template->count; i++) {
        if (template->fields[i].source == FIELD_OF_RECORD)
            return true;
    }
    return false;
}

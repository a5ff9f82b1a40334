/* JSON responses, for the commands that administer a server. */
#include "programs/cli/api_request.h"

#include <stdio.h>
#include <string.h>

#include "json/jansson_load.h"

json_t *api_parse(struct varve_slice text)
{
    return tree_load(text, 0, NULL);
}

const char *member_text(json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : "";
}

uint64_t member_uint(json_t *object, const char *name)
{
    return (uint64_t)json_integer_value(json_object_get(object, name));
}

double member_at_path(json_t *object, const char *path)
{
    char names[64], *rest = names;
    snprintf(names, sizeof names, "%s", path);
    while (rest != NULL)
        object = json_object_get(object, strsep(&rest, "."));
    return json_number_value(object);
}

const char *member_joined(json_t *object, const char *name, const char *separator,
                          char ret_text[JOINED_BYTES])
{
    const json_t *array = json_object_get(object, name);
    ret_text[0] = '\0';
    for (size_t i = 0; json_is_string(json_array_get(array, i)); i++) {
        const size_t used = strlen(ret_text);
        snprintf(ret_text + used, JOINED_BYTES - used, "%s%s", i > 0 ? separator : "",
                 json_string_value(json_array_get(array, i)));
    }
    return ret_text;
}

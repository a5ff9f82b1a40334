/*
 * programs/cli/stats.h: reads numbers from the statistics of a store.
 */
#ifndef PROGRAMS_CLI_STATS_H
#define PROGRAMS_CLI_STATS_H

#include <jansson.h>
#include <stdio.h>
#include <string.h>

/* Returns the number at a path such as "disk.free_bytes"; 0 if there is none. */
static inline double stats_number(json_t *at, const char *path)
{
    char names[64], *rest = names;
    snprintf(names, sizeof names, "%s", path);
    while (rest != NULL)
        at = json_object_get(at, strsep(&rest, "."));
    return json_number_value(at);
}

#endif

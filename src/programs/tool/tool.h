/*
 * programs/tool/tool.h: shared by the subcommands of varve-tool, each of which has its own file.
 */
#ifndef PROGRAMS_TOOL_TOOL_H
#define PROGRAMS_TOOL_TOOL_H

#include <stdbool.h>

#include <varve/status.h>

enum tool_exit {
    TOOL_OK = 0,
    TOOL_DAMAGED = 1, /* the store or backup is damaged */
    TOOL_USAGE = 2,
    TOOL_CANNOT = 3, /* any other failure: missing, no space, in use, ... */
};

typedef int tool_run_fn(int count, char **arguments);

struct tool_command {
    const char *name, *arguments, *summary;
    int operand_count;
    bool takes_json; /* --json */
    /* `operands` has operand_count elements. Returns an enum tool_exit. */
    int (*run)(char **operands, bool json);
    /* Alternative to `run`: gets the command's name and all arguments after it. */
    tool_run_fn *run_all;
};

extern const struct tool_command tool_backup, tool_check, tool_drill, tool_dump, tool_repair,
    tool_restore, tool_stress, tool_verify;

/* Returns the entry point of the varve-tool alias that `path` names, or NULL if there is none. */
tool_run_fn *tool_name_find(const char *path);

#define TOOL_PLACE_BYTES 40
/* Writes " (at byte N)", or an empty string if the error has no offset. */
void tool_describe_place(const struct varve_error *error, char ret_text[TOOL_PLACE_BYTES]);

/* Prints the error to stderr and returns the exit code for `status`. */
int tool_fail(const char *what, enum varve_status status, const struct varve_error *error);

/* The exit code for a status. */
int tool_exit_of(enum varve_status status);

#endif

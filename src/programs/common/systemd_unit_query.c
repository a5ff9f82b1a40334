/*
 * The place of the unit's settings is read from systemd, so that the operator's drop-ins count too.
 */
#include "programs/common/systemd_unit_query.h"

#include <libgen.h>
#include <stdio.h>

#include "os/process/subprocess.h"

#define CONFIG_FLAG "--config="
#define VARIABLES_MAX 128u

enum varve_status systemd_unit_show(const char *unit, const char *property, struct buf *out,
                                    struct varve_error *ret_error)
{
    char flag[64];
    snprintf(flag, sizeof flag, "--property=%s", property);
    return subprocess_run((char *const[]){"systemctl", "show", flag, "--value", (char *)unit, NULL},
                          SUBPROCESS_NO_TIMEOUT, out, ret_error);
}

/* Loads the settings as varved would with the unit's `command` line and `environment`, which are
 * given as systemctl prints them, and are changed in place. Writes the folder of the file of
 * settings to `ret_dir`. */
static enum varve_status load_config_from(char *command, char *environment,
                                          struct service_config *ret_config,
                                          char ret_dir[CONFIG_TEXT_BYTES],
                                          struct varve_error *ret_error)
{
    char *flag = strstr(command, CONFIG_FLAG);
    if (flag == NULL)
        return error_set(ret_error, VARVE_INVALID,
                         UNIT " is not installed, or has no " CONFIG_FLAG
                              "; without systemd, specify varved's settings file with --config");
    flag[strcspn(flag, " ")] = '\0';

    char *variables[VARIABLES_MAX] = {0}, *rest = NULL;
    size_t count = 0;
    for (char *one = strtok_r(environment, " ", &rest); one != NULL && count < VARIABLES_MAX - 1;
         one = strtok_r(NULL, " ", &rest)) {
        /* systemctl quotes a value with a space, so such a variable is not recognized here. That is
         * only dangerous for the store's path: the tool would work on another store. */
        if (strncmp(one, "\"VARVE_DATA_DIR=", 16) == 0)
            return error_set(ret_error, VARVE_INVALID, "VARVE_DATA_DIR must not contain a space");
        variables[count++] = one;
    }

    enum config_action action = CONFIG_RUN;
    const enum varve_status status =
        config_load(ret_config, 2, (char *[]){"varved", flag}, variables, &action, ret_error);
    snprintf(ret_dir, CONFIG_TEXT_BYTES, "%s", dirname(flag + strlen(CONFIG_FLAG)));
    return status;
}

enum varve_status systemd_unit_load_config(struct service_config *ret_config,
                                           char ret_dir[CONFIG_TEXT_BYTES],
                                           struct varve_error *ret_error)
{
    struct buf command = {0}, environment = {0};
    enum varve_status status = systemd_unit_show(UNIT, "ExecStart", &command, ret_error);
    if (status == VARVE_OK)
        status = systemd_unit_show(UNIT, "Environment", &environment, ret_error);
    if (status == VARVE_OK)
        status = load_config_from((char *)command.data, (char *)environment.data, ret_config,
                                  ret_dir, ret_error);
    buf_deinit(&command);
    buf_deinit(&environment);
    return status;
}

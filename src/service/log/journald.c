/*
 * systemd puts the device and inode of its log stream into JOURNAL_STREAM, so that a process whose
 * output was redirected later can detect that.
 */
#include "service/log/journald.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

bool journald_reads(int fd)
{
    char name[64];
    struct stat info = {0};
    const char *stream = getenv("JOURNAL_STREAM");
    if (stream == NULL || fstat(fd, &info) != 0)
        return false;
    snprintf(name, sizeof name, "%" PRIu64 ":%" PRIu64, info.st_dev, info.st_ino);
    return strcmp(stream, name) == 0;
}

const char *journald_prefix(enum varve_log_level level)
{
    switch (level) {
    case VARVE_LOG_ERROR:
        return "<3>";
    case VARVE_LOG_WARNING:
        return "<4>";
    case VARVE_LOG_INFO:
        return "<6>";
    case VARVE_LOG_DEBUG:
        return "<7>";
    }
    return "";
}

/*
 * service/ownership.h: explains why the process cannot access an existing store. It does not change
 * permissions.
 */
#ifndef SERVICE_OWNERSHIP_H
#define SERVICE_OWNERSHIP_H

#include "service/log/logger.h"

/* If the store in `dir`, or a file in it, is inaccessible because it belongs to another user, as
 * after a restore by root, logs how to fix the ownership. */
void ownership_report(const struct logger *logger, const char *dir);

#endif

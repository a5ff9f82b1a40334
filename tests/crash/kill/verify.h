/*
 * verify.h: reads the store after a restart and compares it with the model of the writers.
 */
#ifndef TESTS_CRASH_KILL_VERIFY_H
#define TESTS_CRASH_KILL_VERIFY_H

#include "model.h"

/* Reads the whole store over HTTP. If it matches the models, updates them to its content, clears
 * their unanswered operations and returns true. Otherwise prints the differences to stderr. */
bool verify_store(const char *address, struct writer_model *const models[WRITERS]);

#endif

/*
 * worker.c: the worker for C. clients.py describes its protocol.
 */
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "store.h"

#define WORD_BYTES 128
#define KEY_BYTES (WORD_BYTES + 32)

struct job {
    char operation[WORD_BYTES], prefix[WORD_BYTES], position[WORD_BYTES];
    size_t times, key_count;
    struct varve_slice value;
};

static bool is(const struct job *job, const char *operation)
{
    return strcmp(job->operation, operation) == 0;
}

static bool is_supported(const struct store *store, const struct job *job)
{
    return is(job, "get") || is(job, "put") || (is(job, "get_100") && store->get_many != NULL) ||
           (is(job, "put_100") && store->put_many != NULL) ||
           (is(job, "range") && store->range != NULL) || (is(job, "keys") && store->keys != NULL) ||
           (is(job, "watch") && store->watch != NULL) || (is(job, "echo") && store->echo != NULL);
}

/* Does the nth repetition of a supported operation, and returns its result. */
static size_t repeat(const struct store *store, const struct job *job, size_t n)
{
    const size_t count = is(job, "get_100") || is(job, "put_100") ? BATCH_KEYS : 1;
    char names[BATCH_KEYS][KEY_BYTES];
    const char *keys[BATCH_KEYS];
    for (size_t i = 0; i < count; i++) {
        const size_t number = (n * count + i) * 997 % job->key_count;
        snprintf(names[i], KEY_BYTES, "%s%06zu", job->prefix, number);
        keys[i] = names[i];
    }

    if (is(job, "get"))
        return store->get(keys[0]);
    if (is(job, "put"))
        return store->put(keys[0], job->value);
    if (is(job, "get_100"))
        return store->get_many(keys);
    if (is(job, "put_100"))
        return store->put_many(keys, job->value);
    if (is(job, "range"))
        return store->range(job->prefix);
    if (is(job, "keys"))
        return store->keys(job->prefix);
    if (is(job, "watch"))
        return store->watch(job->prefix, job->position, job->key_count);
    return n == 0 ? store->echo(keys[0], job->value, job->times) : 0;
}

/* Returns random hexadecimal digits, which the caller frees. */
static char *random_value(size_t size)
{
    char *value = malloc(size);
    if (value == NULL)
        err(1, "cannot allocate a value");
    for (size_t i = 0; i < size; i++)
        value[i] = "0123456789abcdef"[random() % 16];
    return value;
}

/* Returns an environment variable, or NULL if it is empty or not set. */
static const char *setting(const char *name)
{
    const char *value = getenv(name);
    return value != NULL && value[0] != '\0' ? value : NULL;
}

int main(void)
{
    const struct store store =
        store_open(setting("BENCH_URL"), setting("BENCH_CA_FILE"), setting("BENCH_TOKEN"));

    struct job job = {0};
    char *value = NULL;
    size_t value_bytes;
    while (scanf("%127s %zu %127s %zu %zu %127s", job.operation, &job.times, job.prefix,
                 &job.key_count, &value_bytes, job.position) == 6) {
        /* The question whether an operation is supported comes first and isn't timed. */
        if (value_bytes != job.value.size) {
            free(value);
            value = random_value(value_bytes);
            job.value = varve_slice_of(value, value_bytes);
        }

        if (is_supported(&store, &job)) {
            size_t total = 0;
            for (size_t n = 0; n < job.times; n++)
                total += repeat(&store, &job, n);
            printf("%zu\n", total);
        } else {
            puts("unsupported");
        }
        fflush(stdout);
    }
    free(value);
    return 0;
}

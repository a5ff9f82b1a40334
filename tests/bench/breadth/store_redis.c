/*
 * store_redis.c: the operations of store.h with hiredis, apart from the watches.
 */
#include "store.h"

#include <err.h>
#include <hiredis/hiredis.h>
#include <stdlib.h>
#include <string.h>

static redisContext *redis;

/* Returns a reply that isn't an error. The caller frees it with freeReplyObject. */
static redisReply *checked(void *result)
{
    redisReply *reply = result;
    if (reply == NULL || reply->type == REDIS_REPLY_ERROR)
        errx(1, "%s", reply == NULL ? redis->errstr : reply->str);
    return reply;
}

static size_t get(const char *key)
{
    redisReply *reply = checked(redisCommand(redis, "GET %s", key));
    const size_t bytes = reply->len;
    freeReplyObject(reply);
    return bytes;
}

static size_t put(const char *key, struct varve_slice value)
{
    freeReplyObject(checked(redisCommand(redis, "SET %s %b", key, value.data, value.size)));
    return value.size;
}

/* Sends MGET, and returns the bytes of the values. The keys start at words[1]. */
static size_t mget(const char **words, size_t key_count)
{
    words[0] = "MGET";
    redisReply *reply = checked(redisCommandArgv(redis, (int)key_count + 1, words, NULL));
    size_t bytes = 0;
    for (size_t i = 0; i < reply->elements; i++)
        bytes += reply->element[i]->len;
    freeReplyObject(reply);
    return bytes;
}

static size_t get_many(const char *const keys[BATCH_KEYS])
{
    const char *words[1 + BATCH_KEYS];
    for (size_t i = 0; i < BATCH_KEYS; i++)
        words[1 + i] = keys[i];
    return mget(words, BATCH_KEYS);
}

static size_t put_many(const char *const keys[BATCH_KEYS], struct varve_slice value)
{
    const char *words[1 + 2 * BATCH_KEYS] = {"MSET"};
    size_t sizes[1 + 2 * BATCH_KEYS] = {strlen("MSET")};
    for (size_t i = 0; i < BATCH_KEYS; i++) {
        words[1 + 2 * i] = keys[i];
        sizes[1 + 2 * i] = strlen(keys[i]);
        words[2 + 2 * i] = (const char *)value.data;
        sizes[2 + 2 * i] = value.size;
    }
    freeReplyObject(checked(redisCommandArgv(redis, 1 + 2 * BATCH_KEYS, words, sizes)));
    return BATCH_KEYS * value.size;
}

static size_t get_listed(const redisReply *list)
{
    if (list->elements == 0)
        return 0;
    const char **words = (const char **)calloc(1 + list->elements, sizeof *words);
    if (words == NULL)
        err(1, "cannot allocate a command");
    for (size_t i = 0; i < list->elements; i++)
        words[1 + i] = list->element[i]->str;
    const size_t bytes = mget(words, list->elements);
    free((void *)words);
    return bytes;
}

static size_t scan(const char *prefix, bool keys_only)
{
    size_t total = 0;
    unsigned long long cursor = 0;
    do {
        redisReply *reply =
            checked(redisCommand(redis, "SCAN %llu MATCH %s* COUNT 1000", cursor, prefix));
        cursor = strtoull(reply->element[0]->str, NULL, 10);
        total += keys_only ? reply->element[1]->elements : get_listed(reply->element[1]);
        freeReplyObject(reply);
    } while (cursor != 0);
    return total;
}

static size_t range(const char *prefix)
{
    return scan(prefix, false);
}

static size_t keys(const char *prefix)
{
    return scan(prefix, true);
}

struct store store_open(const char *url, const char *ca_file, const char *token)
{
    (void)ca_file;
    (void)token;
    redis = redisConnect("127.0.0.1", (int)strtol(strrchr(url, ':') + 1, NULL, 10));
    if (redis == NULL || redis->err != 0)
        errx(1, "cannot connect to %s", url);
    return (struct store){.get = get,
                          .put = put,
                          .get_many = get_many,
                          .put_many = put_many,
                          .range = range,
                          .keys = keys};
}

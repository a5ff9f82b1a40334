/* Checks binary values, pipelines and transactions with hiredis. The argument is varved's port. */
#undef NDEBUG
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include <hiredis/hiredis.h>

static void expect_type(redisReply *reply, int type)
{
    assert(reply != NULL && reply->type == type);
    freeReplyObject(reply);
}

int main(int argc, char **argv)
{
    static const char binary[] = "a\0\r\nb";
    assert(argc == 2);
    redisContext *client = redisConnect("127.0.0.1", (int)strtol(argv[1], NULL, 10));
    assert(client != NULL && client->err == 0);

    expect_type(redisCommand(client, "SET c/bytes %b", binary, sizeof binary), REDIS_REPLY_STATUS);
    expect_type(redisCommand(client, "GET c/none"), REDIS_REPLY_NIL);
    expect_type(redisCommand(client, "INCR c/bytes"), REDIS_REPLY_ERROR);

    for (int i = 0; i < 100; i++)
        assert(redisAppendCommand(client, "INCR c/count") == REDIS_OK);
    for (int i = 1; i <= 100; i++) {
        void *count = NULL;
        assert(redisGetReply(client, &count) == REDIS_OK && ((redisReply *)count)->integer == i);
        freeReplyObject(count);
    }

    expect_type(redisCommand(client, "MULTI"), REDIS_REPLY_STATUS);
    expect_type(redisCommand(client, "DECR c/count"), REDIS_REPLY_STATUS);
    expect_type(redisCommand(client, "GET c/bytes"), REDIS_REPLY_STATUS);
    redisReply *results = redisCommand(client, "EXEC");
    assert(results != NULL && results->elements == 2 && results->element[0]->integer == 99);
    assert(results->element[1]->len == sizeof binary);
    assert(memcmp(results->element[1]->str, binary, sizeof binary) == 0);
    freeReplyObject(results);
    redisFree(client);
    return 0;
}

"""A client of moves.py, with redis-py. For each line of its input it raises all its counters,
checks the replies, and prints "ok"."""

import logging
import os
import sys

from redis.cluster import RedisCluster

logging.disable()  # some versions log each MOVED as an exception
client = RedisCluster(
    host="127.0.0.1",
    port=int(sys.argv[1]),
    decode_responses=True,
    ssl=True,
    ssl_ca_certs=os.environ["VARVE_CACERT"],
    password=os.environ["VARVE_CLIENT_TOKEN"],
)
keys = ["py:%d" % key for key in range(int(sys.argv[2]))]
for number, _ in enumerate(sys.stdin, 1):
    for key in keys:
        assert client.incr(key) == number
    pipeline = client.pipeline()
    for key in keys:
        pipeline.get(key)
    assert pipeline.execute() == [str(number)] * len(keys)
    for key in keys[number % 4 :: 4]:
        assert client.mset({"{%s}a" % key: number, "{%s}b" % key: number})
        assert client.mget(key, "{%s}a" % key, "{%s}b" % key) == [str(number)] * 3
    print("ok", flush=True)

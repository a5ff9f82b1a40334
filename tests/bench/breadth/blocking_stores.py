"""The benchmark's operations with each blocking Python library. Each returns the bytes of the
values that it has read or written, or else the number of keys or changes."""

import base64
import contextlib
import http.client
import json
import ssl
import urllib.parse

import varve

PAGE = 1000


def tls_context(ca_file):
    return ca_file and ssl.create_default_context(cafile=ca_file)


class Varve:
    def __init__(self, url, ca_file, token):
        self.db = varve.connect(url, token=token, ssl_context=tls_context(ca_file))

    def get(self, key):
        return len(self.db.get(key).value)

    def put(self, key, value):
        self.db.put(key, value)
        return len(value)

    def get_many(self, keys):
        return sum(len(item.value) for item in self.db.get_many(keys))

    def put_many(self, keys, value):
        with self.db.batch() as batch:
            for key in keys:
                batch.put(key, value)
        return len(keys) * len(value)

    def range(self, prefix):
        return sum(len(item.value) for item in self.db.range(prefix))

    def keys(self, prefix):
        return sum(1 for _ in self.db.keys(prefix))

    def watch(self, prefix, position, count):
        seen = 0
        with contextlib.closing(self.db.watch(prefix, since=position)) as commits:
            while seen < count:
                seen += len(next(commits).changes)
        return seen

    def echo(self, key, value, times):
        seen = 0
        with contextlib.closing(self.db.watch(key)) as commits:
            next(commits)  # says that the watch has begun
            for _ in range(times):
                self.db.put(key, value)
                seen += len(next(commits).changes)
        return seen


class Floor:
    """The cheapest requests that do the job, with nothing but the standard library."""

    def __init__(self, url, ca_file, token):
        address = urllib.parse.urlsplit(url).netloc
        if ca_file:
            self.connection = http.client.HTTPSConnection(address, context=tls_context(ca_file))
        else:
            self.connection = http.client.HTTPConnection(address)
        self.headers = {"Authorization": "Bearer " + token} if token else {}

    def request(self, method, target, body=None):
        self.connection.request(method, target, body, self.headers)
        response = self.connection.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    def batch(self, ops):
        return json.loads(self.request("POST", "/kv/batch", json.dumps({"ops": ops}).encode()))

    def items(self, prefix, options=""):
        start = "prefix=" + urllib.parse.quote(prefix)
        while start:
            page = json.loads(self.request("GET", f"/kv/range?{start}&limit={PAGE}{options}"))
            yield from page["items"]
            start = page.get("next_cursor") and "cursor=" + page["next_cursor"]

    def get(self, key):
        return len(self.request("GET", "/raw/" + urllib.parse.quote(key)))

    def put(self, key, value):
        self.request("PUT", "/raw/" + urllib.parse.quote(key), value)
        return len(value)

    def get_many(self, keys):
        results = self.batch([{"op": "get", "key": key} for key in keys])["results"]
        return sum(len(base64.b64decode(item["value"])) for item in results)

    def put_many(self, keys, value):
        encode = base64.b64encode
        self.batch([{"op": "put", "key": key, "value": encode(value).decode()} for key in keys])
        return len(keys) * len(value)

    def range(self, prefix):
        return sum(len(base64.b64decode(item["value"])) for item in self.items(prefix))

    def keys(self, prefix):
        return sum(1 for _ in self.items(prefix, "&keys_only=true"))


class Redis:
    def __init__(self, url, _ca_file, _token):
        import redis

        import hiredis  # noqa: F401 (redis-py is much slower without it)

        self.db = redis.Redis.from_url(url)

    def get(self, key):
        return len(self.db.get(key))

    def put(self, key, value):
        self.db.set(key, value)
        return len(value)

    def get_many(self, keys):
        return sum(map(len, self.db.mget(keys))) if keys else 0

    def put_many(self, keys, value):
        self.db.mset(dict.fromkeys(keys, value))
        return len(keys) * len(value)

    def range(self, prefix):
        cursor, size = None, 0
        while cursor != 0:
            cursor, keys = self.db.scan(cursor or 0, prefix + "*", PAGE)
            size += self.get_many(keys)
        return size

    def keys(self, prefix):
        return sum(1 for _ in self.db.scan_iter(prefix + "*", PAGE))

    def watch(self, prefix, position, count):
        seen = 0
        while seen < count:
            [(_, entries)] = self.db.xread({prefix: position}, count=PAGE)
            seen, position = seen + len(entries), entries[-1][0]
        return seen

    def echo(self, key, value, times):
        seen = 0
        with self.db.pubsub() as subscriber:
            subscriber.subscribe(key)
            messages = subscriber.listen()
            next(messages)  # confirms the subscription
            for _ in range(times):
                self.db.pipeline(transaction=False).set(key, value).publish(key, value).execute()
                seen += next(messages)["data"] == value
        return seen


class Etcd:
    def __init__(self, url, ca_file, _token):
        import etcd3

        address = urllib.parse.urlsplit(url)
        any_size = [("grpc.max_receive_message_length", -1)]
        self.db = etcd3.client(address.hostname, address.port, ca_file, grpc_options=any_size)

    def get(self, key):
        return len(self.db.get(key)[0])

    def put(self, key, value):
        self.db.put(key, value)
        return len(value)

    def get_many(self, keys):
        _, results = self.db.transaction([], [self.db.transactions.get(key) for key in keys], [])
        return sum(len(value) for [(value, _)] in results)

    def put_many(self, keys, value):
        # A transaction may not put a key twice, nor exceed 1.5 MiB.
        distinct, size = list(set(keys)), max(1_000_000 // len(value), 1)
        for first in range(0, len(distinct), size):
            puts = [self.db.transactions.put(key, value) for key in distinct[first : first + size]]
            self.db.transaction([], puts, [])
        return len(keys) * len(value)

    def range(self, prefix):
        return sum(len(item.value) for item in self.db.get_prefix_response(prefix).kvs)

    def keys(self, prefix):
        return sum(1 for _ in self.db.get_prefix_response(prefix, keys_only=True).kvs)

    def watch(self, prefix, position, count):
        responses, cancel = self.db.watch_prefix_response(prefix, start_revision=int(position) + 1)
        seen = 0
        while seen < count:
            seen += len(next(responses).events)
        cancel()
        return seen

    def echo(self, key, value, times):
        events, cancel = self.db.watch(key)
        seen = 0
        for _ in range(times):
            self.db.put(key, value)
            seen += next(events).value == value
        cancel()
        return seen


STORES = {"varve": Varve, "floor": Floor, "redis": Redis, "etcd": Etcd}

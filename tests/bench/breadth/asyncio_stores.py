"""The operations of blocking_stores.py with each library for asyncio."""

import asyncio
import contextlib
import urllib.parse

import varve.aio
from blocking_stores import PAGE, tls_context


class Store:
    async def get_at_once(self, keys):
        return sum(await asyncio.gather(*map(self.get, keys)))


class Varve(Store):
    def __init__(self, url, ca_file, token):
        self.db = varve.aio.connect(url, token=token, ssl_context=tls_context(ca_file))

    async def get(self, key):
        return len((await self.db.get(key)).value)

    async def put(self, key, value):
        await self.db.put(key, value)
        return len(value)

    async def get_many(self, keys):
        return sum(len(item.value) for item in await self.db.get_many(keys))

    async def put_many(self, keys, value):
        async with self.db.batch() as batch:
            for key in keys:
                batch.put(key, value)
        return len(keys) * len(value)

    async def range(self, prefix):
        return sum([len(item.value) async for item in self.db.range(prefix)])

    async def keys(self, prefix):
        return sum([1 async for _ in self.db.keys(prefix)])

    async def watch(self, prefix, position, count):
        seen = 0
        async with contextlib.aclosing(self.db.watch(prefix, since=position)) as commits:
            while seen < count:
                seen += len((await anext(commits)).changes)
        return seen

    async def echo(self, key, value, times):
        seen = 0
        async with contextlib.aclosing(self.db.watch(key)) as commits:
            await anext(commits)  # says that the watch has begun
            for _ in range(times):
                await self.db.put(key, value)
                seen += len((await anext(commits)).changes)
        return seen


class Floor(Store):
    """The standard library has no HTTP client for asyncio, so this is bare aiohttp."""

    def __init__(self, url, ca_file, token):
        import aiohttp

        self.session = aiohttp.ClientSession(
            url,
            connector=aiohttp.TCPConnector(ssl=tls_context(ca_file) or False),
            headers={"Authorization": "Bearer " + token} if token else {},
            raise_for_status=True,
        )

    async def request(self, method, key, body=None):
        target = "/raw/" + urllib.parse.quote(key)
        async with self.session.request(method, target, data=body) as response:
            return await response.read()

    async def get(self, key):
        return len(await self.request("GET", key))

    async def put(self, key, value):
        await self.request("PUT", key, value)
        return len(value)


class Redis(Store):
    def __init__(self, url, _ca_file, _token):
        import redis.asyncio

        import hiredis  # noqa: F401 (redis-py is much slower without it)

        self.db = redis.asyncio.Redis.from_url(url)

    async def get(self, key):
        return len(await self.db.get(key))

    async def put(self, key, value):
        await self.db.set(key, value)
        return len(value)

    async def get_many(self, keys):
        return sum(map(len, await self.db.mget(keys))) if keys else 0

    async def put_many(self, keys, value):
        await self.db.mset(dict.fromkeys(keys, value))
        return len(keys) * len(value)

    async def range(self, prefix):
        cursor, size = None, 0
        while cursor != 0:
            cursor, keys = await self.db.scan(cursor or 0, prefix + "*", PAGE)
            size += await self.get_many(keys)
        return size

    async def keys(self, prefix):
        return sum([1 async for _ in self.db.scan_iter(prefix + "*", PAGE)])


STORES = {"varve": Varve, "floor": Floor, "redis": Redis}

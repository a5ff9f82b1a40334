"""Many clients that change one key at once, on one server or across the nodes of a cluster."""

import concurrent.futures
import json
import time

LOCKED = 423  # the HTTP status while somebody else holds the lock


def assert_concurrent_adds(case, daemons, key, rounds, clients=32):
    """Many clients add to one key at once. Each add must succeed, and get a sum that no other
    gets."""

    def add(number):
        with daemons[number % len(daemons)].connect() as conn:
            return [
                conn.request("POST", "/kv/batch", {"ops": [{"op": "add", "key": key, "by": 3}]})
                for _ in range(rounds)
            ]

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        answers = sum(pool.map(add, range(clients)), [])
    case.assertEqual([answer for answer in answers if answer.status != 200], [])
    total = 3 * clients * rounds
    case.assertEqual(
        sorted(int(answer.json()["results"][0]["value"]) for answer in answers),
        list(range(3, total + 1, 3)),
    )
    for daemon in daemons:
        case.assertEqual(daemon.request("GET", "/raw/" + key).body, b"%d" % total)


def assert_concurrent_patches(case, daemons, key, rounds, clients):
    """Many clients add fields to one key at once, by PATCH and in batches. Each patch must succeed,
    and the key must end up with all of the fields."""

    def patch(conn, field, in_batch):
        if not in_batch:
            return conn.request("PATCH", "/kv/" + key, {field: True})
        op = {"op": "patch", "key": key, "value": {field: True}}
        return conn.request("POST", "/kv/batch", {"ops": [op]})

    def add_fields(client):
        fields = ["%d/%d" % (client, number) for number in range(rounds)]
        with daemons[client % len(daemons)].connect() as conn:
            return {field: patch(conn, field, in_batch=client % 4 == 0) for field in fields}

    case.assertEqual(daemons[0].request("PUT", "/raw/" + key, b"{}").status, 200)
    answers = {}
    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        for answers_of_client in pool.map(add_fields, range(clients)):
            answers |= answers_of_client
    case.assertEqual([answer for answer in answers.values() if answer.status != 200], [])
    for daemon in daemons:
        case.assertEqual(daemon.request("GET", "/raw/" + key).json(), dict.fromkeys(answers, True))


def lock_info(name):
    """The body of a LOCK or UNLOCK request for the lock ID `name`."""
    return json.dumps({"Who": "somebody", "ID": name, "Info": {"ID": "inner"}}).encode()


def count_under_lock(daemons, path, rounds):
    """A client for each daemon raises the number in `path`, `rounds` times. Only the key's lock
    keeps them from losing an update. Returns the final number."""

    def count(number, daemon):
        name = "client-%d" % number
        with daemon.connect() as conn:
            for _ in range(rounds):
                while (status := conn.request("LOCK", path, lock_info(name)).status) == LOCKED:
                    time.sleep(0.005)
                old = conn.request("GET", path)
                new = b"%d" % (int(old.body) + 1 if old.status == 200 else 1)
                statuses = [
                    status,
                    conn.request("POST", path + "?ID=" + name, new).status,
                    conn.request("UNLOCK", path, lock_info(name)).status,
                ]
                assert statuses == [200] * 3, statuses

    with concurrent.futures.ThreadPoolExecutor(len(daemons)) as pool:
        list(pool.map(count, range(len(daemons)), daemons))
    return int(daemons[0].request("GET", path).body)


def assert_watch_of_free_lock_is_enough(case, conns, rounds):
    """Each Redis connection raises one number `rounds` times. All but the first take a lock for
    that. The first only watches the lock while it is free, which must keep updates from being lost.
    """
    lock, number = "free lock", "guarded number"

    def add_under_lock(conn):
        if conn.call("set", lock, 1, "nx") is None:
            return False
        conn.call("set", number, int(conn.call("get", number)) + 1)
        conn.call("del", lock)
        return True

    def add_while_lock_is_free(conn):
        _, holder, old = conn.pipeline([("watch", lock), ("get", lock), ("get", number)])
        if holder is not None:
            conn.call("unwatch")
            return False
        return conn.pipeline([("multi",), ("set", number, int(old) + 1), ("exec",)])[-1] is not None

    def count(conn):
        add = add_while_lock_is_free if conn is conns[0] else add_under_lock
        for _ in range(rounds):
            while not add(conn):
                pass

    conns[0].call("set", number, 0)
    with concurrent.futures.ThreadPoolExecutor(len(conns)) as pool:
        list(pool.map(count, conns))
    case.assertEqual(int(conns[0].call("get", number)), rounds * len(conns))

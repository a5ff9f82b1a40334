"""resp_listen: the effects and replies of the commands, which are those of Redis 7."""

import collections
import concurrent.futures
import random
import re
import signal
import subprocess
import time

import pytest

from constants import KEY_BYTES_MAX, KIB, MIB
from harness import RAW, TOP, not_under_tsan, percent, require_module, require_program
from http_client import Connection
from resp import CommandCase, ReplyError, pack

pytestmark = pytest.mark.concurrent

ALMOST_9000 = range(8700, 9001)  # what is left of 9,000 seconds, also on a slow machine
NO_EXPIRY, NO_SUCH_KEY = -1, -2  # replies of TTL
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1
TTL_MAX_MS = 36525 * 86400 * 1000  # LIMIT_TTL_MS

# The reply to COMMAND has these fields for each command.
CommandInfo = collections.namedtuple(
    "CommandInfo",
    [
        "name",
        "arity",
        "flags",
        "first_key",
        "last_key",
        "key_step",
        "categories",
        "tips",
        "key_specs",
        "subcommands",
    ],
)


def in_transaction(*calls):
    """Returns a pipeline whose last reply is that of EXEC: a list with the replies to `calls`, None
    if a watched key has changed, or an error."""
    return [("multi",), *calls, ("exec",)]


@pytest.mark.quick
class Commands(CommandCase):
    """Each test begins with an empty store."""

    def setUp(self):
        super().setUp()
        with self.resp() as conn:
            conn.call("flushdb")

    def assert_replies(self, conn, *dialogue):
        """Sends each command of these (command, reply) pairs. In place of a reply, ReplyError
        stands for any error, and a range for any of its numbers."""
        for command, reply in dialogue:
            words = command.split()
            if reply is ReplyError:
                with self.assertRaises(ReplyError, msg=command):
                    conn.call(*words)
            elif isinstance(reply, range):
                self.assertIn(conn.call(*words), reply, command)
            else:
                self.assertEqual(conn.call(*words), reply, command)

    def flush_memtable(self):
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)

    # Strings.

    def test_set_obeys_nx_and_xx_and_can_return_the_old_value(self):
        self.assert_replies(
            self.resp(),
            ("set a 1", "OK"),
            ("set a 2 nx", None),  # not set, because it exists
            ("set absent 1 xx", None),  # not set, because it does not
            ("set a 2 xx get", b"1"),
            ("get a", b"2"),
            ("getset a 3", b"2"),
            ("get a", b"3"),
            ("set a 1 nx xx", ReplyError),
        )

    def test_counters_change_by_their_amount_and_refuse_text_or_an_overflow(self):
        self.assert_replies(
            self.resp(),
            ("set a 3", "OK"),
            ("incr a", 4),
            ("incrby a 10", 14),
            ("decr a", 13),
            ("decrby a 20", -7),
            ("append a x", len("-7x")),
            ("incr a", ReplyError),
            ("set a %d" % INT64_MAX, "OK"),
            ("incr a", ReplyError),
        )

    def test_getrange_has_inclusive_offsets_which_count_from_the_end_if_negative(self):
        self.assert_replies(
            self.resp(),
            ("set a xyz", "OK"),
            ("strlen a", 3),
            ("getrange a 0 -2", b"xy"),
            ("getrange a -9 0", b"x"),  # a start before the value is its first byte
            ("getrange a 2 1", b""),
            ("getrange absent 0 -1", b""),
        )

    def test_setrange_pads_with_nul_bytes_and_replies_with_the_new_length(self):
        self.assert_replies(
            self.resp(),
            ("setrange r 2 xy", 4),
            ("setrange r 0 a", 4),
            ("getdel r", b"a\0xy"),
            ("setrange r -1 a", ReplyError),
            ("setrange r 99999999 a", ReplyError),
        )  # beyond max_value_bytes

    def test_getdel_removes_a_key_and_append_creates_it_again(self):
        self.assert_replies(
            self.resp(),
            ("set a xyz", "OK"),
            ("getdel a", b"xyz"),
            ("getdel a", None),
            ("append a y", len("y")),
        )

    def test_commands_for_several_keys_take_each_argument_in_turn(self):
        self.assert_replies(
            self.resp(),
            ("mset a 1 b 2 a 3", "OK"),  # the last value of "a" wins
            ("mget a b absent", [b"3", b"2", None]),
            ("exists a b absent a", 3),  # "a" counts twice
            ("type a", "string"),
            ("type absent", "none"),
            ("del a b absent", 2),
            ("unlink a", 0),
        )

    def test_msetnx_and_setnx_set_nothing_if_any_of_their_keys_exists(self):
        self.assert_replies(
            self.resp(),
            ("set a 1", "OK"),
            ("msetnx c 1 a 1", 0),
            ("msetnx c 1 d 1", 1),  # so the first one has not set "c"
            ("setnx c 2", 0),
            ("del a c d absent", 3),
        )

    def test_wrong_arguments_and_commands_for_other_types_get_errors(self):
        self.assert_replies(
            self.resp(),
            ("mset a", ReplyError),
            ("get", ReplyError),
            ("lpush a 1", ReplyError),
            ("set %s 1" % ("k" * (KEY_BYTES_MAX + 1)), ReplyError),
        )

    # Expiry.

    @pytest.mark.full_only
    def test_keepttl_and_incr_keep_an_expiry_and_persist_removes_it(self):
        self.assert_replies(
            self.resp(),
            ("set a 1 ex 9000", "OK"),
            ("ttl a", ALMOST_9000),
            ("set a 2 keepttl", "OK"),
            ("ttl a", ALMOST_9000),
            ("incr a", 3),
            ("ttl a", ALMOST_9000),
            ("persist a", 1),
            ("ttl a", NO_EXPIRY),
            ("persist a", 0),  # there is nothing left to remove
            ("ttl absent", NO_SUCH_KEY),
        )

    @pytest.mark.full_only
    def test_expire_replies_1_only_if_the_key_exists_and_its_conditions_hold(self):
        self.assert_replies(
            self.resp(),
            ("set a 1", "OK"),
            ("expire a 5000", 1),
            ("expire absent 50", 0),
            ("expire a 6000 nx", 0),  # nx: only if it has no expiry
            ("expire a 4000 gt", 0),  # gt: only to a later time
            ("expire a 4000 xx lt", 1),  # xx: only if it has one; lt: only to an earlier time
            ("expire a 9 nx lt", ReplyError),
        )  # they exclude each other

    @pytest.mark.full_only
    def test_getex_persist_and_a_plain_set_remove_an_expiry(self):
        at = int(time.time()) + 1000

        self.assert_replies(
            self.resp(),
            ("set a 3 ex 4000", "OK"),
            ("getex a persist", b"3"),
            ("ttl a", NO_EXPIRY),
            ("set a 1 exat %d" % at, "OK"),
            ("expiretime a", at),
            ("set a 1", "OK"),
            ("ttl a", NO_EXPIRY),
        )

    @pytest.mark.full_only
    def test_expire_with_zero_seconds_deletes_the_key(self):
        self.assert_replies(
            self.resp(), ("psetex a 900500 1", "OK"), ("expire a 0", 1), ("get a", None)
        )

    def test_a_key_may_expire_36525_days_from_now(self):
        conn = self.resp()

        conn.call("set", "century", 1, "px", TTL_MAX_MS)

        self.assertAlmostEqual(conn.call("pttl", "century"), TTL_MAX_MS, delta=3600 * 1000)

    @pytest.mark.full_only
    def test_a_time_to_live_that_is_out_of_range_or_given_twice_is_refused(self):
        self.assert_replies(
            self.resp(),
            ("set a 1", "OK"),
            ("set a 1 ex 0", ReplyError),
            ("setex a -1 1", ReplyError),
            ("set a 1 ex 5 px 5", ReplyError),
            ("pexpire a %d" % (TTL_MAX_MS + 1), ReplyError),
            ("expire a %d" % INT64_MIN, ReplyError),  # these two overflow as milliseconds
            ("expire a %d" % INT64_MAX, ReplyError),
        )

    @pytest.mark.full_only
    def test_an_expiry_time_is_kept_and_compared_to_the_millisecond(self):
        """EXPIRETIME rounds to the nearest second, so 499 and 500 ms give different replies."""
        second = int(time.time()) + 9000
        ms = second * 1000 + 499

        self.assert_replies(
            self.resp(),
            ("set a 1 pxat %d" % ms, "OK"),
            ("pexpiretime a", ms),
            ("expiretime a", second),
            # Each of these writes keeps the expiry.
            ("incr a", 2),
            ("append a 0", len("20")),
            ("setrange a 0 1", len("10")),
            ("set a 1 keepttl", "OK"),
            ("pexpiretime a", ms),
            # With gt, the new time must be later, and one millisecond is enough.
            ("pexpireat a %d gt" % ms, 0),
            ("pexpireat a %d gt" % (ms + 1), 1),
            ("expiretime a", second + 1),
            ("getex a pxat %d" % ms, b"1"),
            ("pexpiretime a", ms),
        )

    @pytest.mark.full_only
    def test_a_ttl_in_milliseconds_is_never_rounded_up(self):
        conn, ttl_ms = self.resp(), 900_001
        slow_machine_ms = 100_000

        for call in (
            ("set", "a", 1, "px", ttl_ms),
            ("psetex", "a", ttl_ms, 1),
            ("pexpire", "a", ttl_ms),
        ):
            _, left_at_once = conn.pipeline(in_transaction(call, ("pttl", "a")))[-1]
            left_later = conn.call("pttl", "a")

            self.assertTrue(ttl_ms - slow_machine_ms < left_later <= left_at_once <= ttl_ms, call)

    @pytest.mark.full_only
    def test_a_key_with_a_ttl_of_20_ms_is_gone_after_25_ms(self):
        conn = self.resp()
        conn.call("set", "a", 1, "px", 20)

        time.sleep(0.025)

        self.assertIsNone(conn.call("get", "a"))

    # HTTP has the same keys.

    def test_http_and_resp_see_each_others_writes_and_the_same_expiry(self):
        conn, key = self.resp(), self.key("both")

        conn.call("set", key, "1", "ex", "1000")
        item = self.request("GET", "/kv/" + percent(key)).json()
        self.assertEqual(
            item.get("expires_at_ms", item["expires_at"] * 1000), conn.call("pexpiretime", key)
        )

        self.assertGreater(self.put(key, b"2"), item["revision"])
        self.assertEqual(conn.call("get", key), b"2")

        conn.call("del", key)
        self.assertIsNone(self.get(key))

    def test_a_write_by_http_aborts_a_transaction_that_watches_its_key(self):
        conn, key = self.resp(), self.key("both")
        conn.call("set", key, "1", "ex", "1000")
        conn.call("watch", key)

        self.put(key, b"by http")

        self.assertEqual(conn.call("get", key), b"by http")
        self.assertIsNone(conn.pipeline(in_transaction(("set", key, "by resp")))[-1])
        self.assertEqual(self.get(key), b"by http")

    # Transactions.

    def test_a_transaction_sees_its_own_writes_and_is_applied_even_if_one_command_fails(self):
        """As in Redis, an error that shows only when the command runs rolls nothing back."""
        conn = self.resp()
        calls = ("set", "t", "1"), ("incr", "t"), ("get", "t"), ("append", "t", "x"), ("incr", "t")

        *replies, incr_of_text = conn.pipeline(in_transaction(*calls))[-1]

        self.assertEqual(replies, ["OK", 2, b"2", len("2x")])
        self.assertIsInstance(incr_of_text, ReplyError)
        self.assertEqual(conn.call("get", "t"), b"2x")

    def test_a_write_of_any_watched_key_aborts_only_the_next_transaction(self):
        conn, other = self.resp(), self.resp()
        conn.call("set", "t", "1")
        conn.call("watch", "t", "u")

        other.call("set", "u", "1")

        self.assertIsNone(conn.pipeline(in_transaction(("get", "t")))[-1])
        self.assertEqual(conn.pipeline(in_transaction(("get", "t")))[-1], [b"1"])

    def test_a_transaction_may_write_about_ten_megabytes(self):
        sets = [("set", "t%d" % n, b"x" * 100000) for n in range(99)]

        self.assertEqual(self.resp().pipeline(in_transaction(*sets))[-1], ["OK"] * len(sets))

    def test_an_unknown_command_or_discard_drops_the_whole_transaction(self):
        conn = self.resp()
        conn.call("set", "t", "old")

        result = conn.pipeline(in_transaction(("lpush", "t"), ("set", "t", "new")))[-1]
        self.assertIn("EXECABORT", str(result))
        conn.pipeline([("multi",), ("set", "t", "new"), ("discard",)])

        self.assertEqual(conn.call("get", "t"), b"old")

    def test_an_exec_with_an_argument_still_ends_the_transaction(self):
        *_, ping = self.resp().pipeline([("multi",), ("exec", "x"), ("ping",)])

        self.assertEqual(ping, "PONG")  # and not QUEUED

    def test_after_a_refused_watch_a_transaction_runs_only_if_unwatch_comes_first(self):
        """It would otherwise run without the protection that the client has asked for."""
        conn, transaction = self.resp(), in_transaction(("set", "guarded", 1))
        empty_key = ""  # it makes the WATCH fail

        aborted = conn.pipeline([("watch", "a", empty_key), *transaction])[-1]
        self.assertIn("EXECABORT", str(aborted))
        self.assertIsNone(conn.call("get", "guarded"))

        applied = conn.pipeline([("watch", empty_key), ("unwatch",), *transaction])[-1]
        self.assertEqual(applied, ["OK"])

    def test_client_setname_in_a_transaction_takes_effect_only_at_exec(self):
        conn = self.resp()
        calls = [("client", "getname"), ("client", "setname", "new"), ("set", "c", 1)]

        _, *queued, _ = conn.pipeline([("multi",), *calls, ("discard",)])
        executed = conn.pipeline(in_transaction(*calls))[-1]

        self.assertEqual(queued, ["QUEUED"] * len(calls))
        self.assertEqual(executed, [None, "OK", "OK"])  # the discarded one has set no name
        self.assertEqual(conn.call("client", "getname"), b"new")

    def test_a_transaction_that_is_run_again_does_not_see_the_name_from_its_first_run(self):
        """The GET needs the disk, so the server begins the EXEC again on a worker thread."""
        self.resp().call("set", "on-disk", 1)
        self.flush_memtable()

        replies = self.resp().pipeline(
            in_transaction(("client", "getname"), ("client", "setname", "new"), ("get", "on-disk"))
        )[-1]

        self.assertEqual(replies, [None, "OK", b"1"])

    def test_hello_and_auth_are_refused_in_a_transaction_and_abort_it(self):
        conn = self.resp()
        for call in (("hello", 3), ("auth", "token")):
            _, refusal, result = conn.pipeline(in_transaction(call))

            self.assertIn("not supported in transactions", str(refusal))
            self.assertIn("EXECABORT", str(result))

    @not_under_tsan("it has one client")
    def test_a_transaction_of_short_commands_cannot_build_values_without_limit(self):
        """Its values may take max_value_bytes (16 MiB) and 32 MiB more; these take 4 * 13 MiB. A
        plain pipeline has no such limit, because it can be committed in parts."""
        conn, offset = self.resp(), 13 * MIB
        calls = [("setrange", "wide%d" % n, offset, "x") for n in range(4)]

        self.assertRegex(str(conn.pipeline(in_transaction(*calls))[-1]), r"\AOOM")
        self.assertEqual(conn.call("exists", "wide0"), 0)

        self.assertEqual(conn.pipeline(calls), [offset + len("x")] * len(calls))

    def test_a_pipeline_keeps_its_order_when_its_commands_have_to_read_from_disk(self):
        """Such a command moves to a worker thread, and those behind it must not overtake it."""
        conn, size = self.resp(), 300 * KIB
        conn.call("mset", "a", b"v" * size, "b", b"v" * size)
        self.flush_memtable()
        dialogue = [
            (("get", "a"), b"v" * size),
            (("append", "a", "x"), size + 1),
            (("strlen", "a"), size + 1),
            (("watch", "b"), "OK"),
            (("multi",), "OK"),
            (("append", "b", "y"), "QUEUED"),
            (("exec",), [size + 1]),
            (("strlen", "b"), size + 1),
            (("del", "a", "b"), 2),
        ]

        replies = conn.pipeline([call for call, _ in dialogue])

        self.assertEqual(replies, [reply for _, reply in dialogue])

    # Concurrent clients.

    def increment_by_pipelines(self, client, pipelines):
        """Each pipeline increments the key "counter" twice."""
        conn = self.resp()
        for _ in range(pipelines):
            first, _, second = conn.pipeline(
                [("incr", "counter"), ("set", "own%d" % client, "1"), ("incr", "counter")]
            )
            self.assertGreater(second, first)

    def increment_by_http(self, times):
        done = 0
        while done < times:
            old = self.request("GET", "/kv/counter?raw")
            done += (
                self.request(
                    "PUT",
                    "/kv/counter",
                    b"%d" % (int(old.body) + 1),
                    RAW + [("If-Match", old.header("ETag"))],
                ).status
                == 200
            )

    def send_puts_followed_by_invalid_input(self):
        """A PUT may share its commit with increments that conflict. Its input is then parsed again,
        and the invalid part must be refused again."""
        for _ in range(100):
            for invalid in (b"PUT a x\n", b"PUT a 99999999\n" + b"GET line\n" * 9):
                replies = self.send_and_read_all(b"PUT line 1\nx" + invalid)
                self.assertTrue(replies.startswith(b"OK\nERROR "), replies)

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_no_increment_is_lost_among_clients_of_all_three_protocols(self):
        clients, pipelines_each, http_increments = 12, 50, 20
        self.resp().call("set", "counter", "0")

        with concurrent.futures.ThreadPoolExecutor(clients + 2) as pool:
            runs = [
                pool.submit(self.increment_by_pipelines, client, pipelines_each)
                for client in range(clients)
            ]
            runs.append(pool.submit(self.increment_by_http, http_increments))
            runs.append(pool.submit(self.send_puts_followed_by_invalid_input))

        for run in runs:
            run.result()  # raises its failure
        incrs_per_pipeline = 2
        self.assertEqual(
            int(self.resp().call("get", "counter")),
            clients * pipelines_each * incrs_per_pipeline + http_increments,
        )

    @pytest.mark.many_writers
    def test_each_incr_counts_once_when_many_pipelines_on_shared_keys_arrive_together(self):
        """The server commits such pipelines in parts, of which some depend on others and some
        conflict. The fewer keys there are to choose from, the more often that happens."""
        conns, source = [self.resp() for _ in range(80)], random.Random(1)
        replies_by_key = collections.defaultdict(list)

        for key_count in (1000, 2000, 4000, 8000, 16000, 32000) * 2:
            keys_by_conn = {
                conn: ["k%d" % source.randrange(key_count) for _ in range(16)] for conn in conns
            }
            self.daemon.signal(signal.SIGSTOP)  # so that all pipelines arrive together
            for conn, keys in keys_by_conn.items():
                conn.send(b"".join(pack("incr", key) for key in keys))
            self.daemon.signal(signal.SIGCONT)
            for conn, keys in keys_by_conn.items():
                for key in keys:
                    replies_by_key[key].append(conn.reply())

        final_values = conns[0].call("mget", *replies_by_key)
        for (key, replies), final in zip(replies_by_key.items(), final_values):
            self.assertEqual(sorted(replies), list(range(1, int(final) + 1)), key)

    @pytest.mark.full_only
    @pytest.mark.many_writers
    def test_a_read_after_a_write_without_effect_never_sees_half_of_a_batch(self):
        """The DEL puts the EXISTS into a transaction that has nothing to commit. Its reads must be
        validated all the same."""

        def delete_and_put_both_keys():
            with Connection(self.daemon.port) as http:
                for op in [{"op": "delete"}, {"op": "put", "value": ""}] * 150:
                    ops = [op | {"key": key} for key in ("left", "right")]
                    http.request("POST", "/kv/batch?sync=false", {"ops": ops})

        conn = self.resp()
        delay = ["absent"] * 2000  # lookups that give a batch time to come in between
        pipeline = pack("del", "absent") + pack("exists", "left", *delay, "right")

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            writer = pool.submit(delete_and_put_both_keys)
            while not writer.done():
                conn.send(pipeline)
                conn.reply(raises=False)  # the DEL may get BUSY after too many conflicts
                self.assertIn(conn.reply(), (0, 2))  # neither key or both

        writer.result()
        self.assertEqual(conn.call("exists", "left", "right"), 2)

    # Commands for all keys.

    def put_1000_keys_and_a_neighbour(self, conn):
        """Returns the keys "scan/0000" to "scan/0999". The neighbour is "scbn"."""
        keys = [b"scan/%04d" % n for n in range(1000)]
        conn.pipeline([("set", key, "1") for key in keys + ["scbn"]])
        return keys

    def test_scan_returns_each_matching_key_once_whatever_its_other_options(self):
        conn = self.resp()
        keys = self.put_1000_keys_and_a_neighbour(conn)

        for options in ((), ("count", "300"), ("type", "string")):
            cursor, found = conn.call("scan", "0", "match", "scan/*", *options)
            while cursor != b"0":
                cursor, page = conn.call("scan", cursor, "match", "scan/*", *options)
                found += page

            self.assertEqual(found, keys, options)

    def test_scan_and_keys_match_the_same_glob_patterns(self):
        conn = self.resp()
        first_ten = self.put_1000_keys_and_a_neighbour(conn)[:10]
        in_one_page, last_cursor = ("count", "9999"), b"0"

        self.assertEqual(
            conn.call("scan", "0", "match", "sc[ac]n/000?", *in_one_page), [last_cursor, first_ten]
        )
        self.assertEqual(conn.call("keys", "sc[ac]n/000?"), first_ten)
        self.assertEqual(conn.call("scan", "0", "match", "", *in_one_page), [last_cursor, []])

    def test_scan_refuses_a_cursor_that_it_has_not_issued(self):
        self.assertRaises(ReplyError, self.resp().call, "scan", "12345")

    def test_dbsize_and_randomkey_see_all_keys_until_a_flushdb_without_a_pattern(self):
        conn = self.resp()
        key_count = len(self.put_1000_keys_and_a_neighbour(conn)) + 1

        self.assertRaises(ReplyError, conn.call, "flushdb", "scan/*")
        self.assertEqual(conn.call("dbsize"), key_count)
        self.assertEqual(conn.call("exists", conn.call("randomkey")), 1)

        self.assertEqual(conn.call("flushdb"), "OK")
        self.assertEqual((conn.call("dbsize"), conn.call("randomkey")), (0, None))

    @not_under_tsan("it has one client")
    @pytest.mark.full_only
    def test_fast_scans_do_not_make_the_server_forget_the_cursor_of_a_slow_one(self):
        """The server keeps its last 16,384 cursors, and 4,096 more that have not been used yet."""
        conn, one_key_per_page = self.resp(), ("match", "pace/*", "count", "1")
        fast_scans, pages = 256, 85
        self.assertGreater(fast_scans * pages, 16384 + 4096)
        conn.pipeline([("set", "pace/%02d" % n, "") for n in range(pages + 1)])
        slow_cursor, _ = conn.call("scan", "0", *one_key_per_page)

        cursors = ["0"] * fast_scans
        for _ in range(pages):
            replies = conn.pipeline([("scan", cursor, *one_key_per_page) for cursor in cursors])
            cursors = [cursor for cursor, _ in replies]

        _, second_page = conn.call("scan", slow_cursor, *one_key_per_page)
        self.assertEqual(second_page, [b"pace/01"])

    def test_flushdb_in_a_transaction_deletes_what_came_before_it_within_the_same_commit(self):
        conn = self.resp()
        conn.call("mset", "a", 1, "b", 1)
        revision = self.scan("")["revision"]

        *_, result, keys = conn.pipeline(
            [
                *in_transaction(
                    ("set", "c", 1), ("flushdb",), ("incr", "b"), ("mget", "a", "b", "c")
                ),
                ("keys", "*"),
            ]
        )

        self.assertEqual(result, ["OK", "OK", 1, [None, b"1", None]])  # "b" has begun at 0 again
        self.assertEqual(keys, [b"b"])
        self.assertEqual(self.scan("")["revision"], revision + 1)

    def test_deleting_a_range_aborts_a_transaction_that_watches_one_of_its_keys(self):
        conn, watcher = self.resp(), self.resp()
        deletions = {
            "FLUSHDB": lambda: conn.pipeline(in_transaction(("flushdb",))),
            "HTTP": lambda: self.assertEqual(
                self.request("DELETE", "/kv?prefix=watched").status, 204
            ),
        }

        for way, delete_range in deletions.items():
            conn.call("set", "watched", 1)
            watcher.call("watch", "watched")

            delete_range()

            self.assertIsNone(watcher.pipeline(in_transaction(("set", "a", 2)))[-1], way)

    def test_a_pipeline_may_have_more_flushes_than_one_commit_can_hold(self):
        rounds = 150  # a commit has at most 100 range deletions
        calls = [("incr", "a"), ("flushall", "async"), ("get", "a")]

        replies = self.resp().pipeline(calls * rounds)

        self.assertEqual(replies, [1, "OK", None] * rounds)

    def commands_on_data(self, conn):
        """Returns a call of each command that reads or writes keys, with "1" for each argument."""
        infos = [CommandInfo(*entry) for entry in conn.call("command")]
        return [
            [info.name] + ["1"] * (abs(info.arity) - 1)
            for info in infos
            if {"write", "readonly"} & set(info.flags)
        ]

    def test_after_selecting_another_database_all_commands_on_data_are_refused(self):
        """There is only database 0. A client that ignores the error of its SELECT must not change
        those keys, whatever else it sends, until it really returns to database 0."""
        conn = self.resp()
        on_data = self.commands_on_data(conn)
        self.assertIn([b"flushall"], on_data)
        no_return = [
            ("hello", 2),
            ("auth", "default", "a"),
            ("multi",),
            ("select", 0),
            ("discard",),
        ]

        for case, leave, come_back in (
            ("database 1", [("select", 1)], ("select", 0)),
            ("an empty number", [("select", "")], ("reset",)),
            ("no number", [("select",)], ("select", 0)),
            ("discarded", [("multi",), ("select", 1), ("discard",)], ("select", 0)),
        ):
            with self.subTest(case):
                self.assertEqual(conn.pipeline([("set", "1", "kept"), *leave, *no_return])[0], "OK")

                for call, reply in zip(on_data, conn.pipeline(on_data)):
                    self.assertIn("SELECT 0", str(reply), call)

                conn.call("unwatch")  # the refused WATCH would abort the next transaction
                self.assertEqual(conn.pipeline([come_back, ("get", "1")])[-1], b"kept")

    def test_selecting_another_database_aborts_a_transaction(self):
        conn = self.resp()
        conn.call("set", "a", "kept")

        result = conn.pipeline(in_transaction(("select", 1), ("del", "a")))[-1]

        self.assertIn("EXECABORT", str(result))
        self.assertEqual(self.resp().call("get", "a"), b"kept")

    # What libraries send when they connect.

    def test_hello_switches_to_resp_3_names_the_client_and_reports_redis_7(self):
        conn = self.resp()

        hello = conn.call("hello", "3", "setname", "me")

        self.assertEqual((hello[b"proto"], hello[b"version"]), (3, b"7.0.0"))
        self.assertEqual(conn.call("client", "getname"), b"me")
        self.assertIsNone(conn.call("get", "absent"))
        self.assertEqual(conn.call("config", "get", "save"), {b"save": b""})  # a map of RESP 3
        self.assertRaises(ReplyError, conn.call, "hello", "4")

    def test_the_commands_that_set_up_and_end_a_connection_succeed(self):
        conn = self.resp()

        self.assert_replies(
            conn,
            ("client setinfo lib-name x", "OK"),
            ("select 0", "OK"),
            ("reset", "RESET"),
            ("quit", "OK"),
        )

        self.assertTrue(conn.wait_closed())

    def test_without_tokens_auth_behaves_like_a_redis_without_a_password(self):
        """There the user "default" takes any password, and the short form of AUTH is an error."""
        conn = self.resp()

        self.assertEqual(conn.call("auth", "default", "secret"), "OK")
        self.assertEqual(conn.call("hello", 3, "auth", "default", "secret")[b"proto"], 3)
        self.assertRaisesRegex(
            ReplyError,
            "without any password configured for the default user",
            conn.call,
            "auth",
            "secret",
        )
        self.assertRaisesRegex(ReplyError, "WRONGPASS", conn.call, "auth", "other", "secret")

    def test_a_client_may_have_a_long_name_such_as_that_of_a_pod(self):
        conn, name = self.resp(), b"pod-" * 100

        conn.call("hello", 3, "auth", "default", "secret", "setname", name)

        self.assertIn(b" name=%s " % name, conn.call("client", "info"))

    def test_a_client_may_ask_for_the_default_modes_but_not_for_others(self):
        self.assert_replies(
            self.resp(),
            ("client reply on", "OK"),
            ("client reply off", ReplyError),
            ("client tracking off", "OK"),
            ("client tracking on", ReplyError),
        )

    def test_role_and_config_describe_a_master_without_replicas_timeout_or_eviction(self):
        conn = self.resp()
        conn.call("hello", 3)

        self.assert_replies(
            conn,
            ("role", [b"master", 0, []]),
            ("config get TIMEOUT", {b"timeout": b"0"}),
            ("config get maxmemory*", {b"maxmemory": b"0", b"maxmemory-policy": b"noeviction"}),
        )

    def test_info_has_only_the_sections_that_are_asked_for_in_its_own_order(self):
        conn = self.resp()

        for asked, titles in (
            (["MEMORY"], [b"Memory"]),
            (["unknown"], []),
            ([""], []),
            (["cluster", "server"], [b"Server", b"Cluster"]),
        ):
            self.assertEqual(re.findall(rb"# (\w+)", conn.call("info", *asked)), titles)

    def test_info_has_the_fields_that_libraries_check(self):
        lines = self.resp().call("info", "all").split()

        for line in (
            b"maxmemory_policy:noeviction",
            b"maxmemory_human:0B",
            b"cluster_enabled:0",
            b"role:master",
            b"loading:0",
            b"redis_version:7.0.0",
        ):
            self.assertIn(line, lines)

    # COMMAND, by which libraries learn the commands and where their keys are.

    def test_all_forms_of_command_describe_the_same_commands_in_both_versions_of_resp(self):
        conn = self.resp()
        for version in (2, 3):
            conn.call("hello", version)

            entries = conn.call("command")

            names = [CommandInfo(*entry).name for entry in entries]  # each has Redis 7's ten fields
            self.assertEqual(conn.call("command", "info"), entries)
            self.assertEqual(conn.call("command", "list"), names)
            self.assertEqual(conn.call("command", "count"), len(names))

    def test_command_docs_has_each_known_command_once(self):
        conn = self.resp()
        conn.call("hello", 3)

        self.assertEqual(list(conn.call("command", "docs")), conn.call("command", "list"))
        self.assertEqual(list(conn.call("command", "docs", "GET", "get", "unknown")), [b"get"])

    def test_command_info_gives_the_arity_flags_and_key_positions_that_redis_gives(self):
        conn = self.resp()
        conn.call("hello", 3)

        *known, unknown = conn.call("command", "info", "MSET", "flushdb", "ping", "unknown")

        mset, flushdb, ping = (CommandInfo(*entry) for entry in known)
        # MSET has three words or more, and every second one up to the end (-1) is a key.
        self.assertEqual((mset.name, mset.arity), (b"mset", -3))
        self.assertEqual((mset.first_key, mset.last_key, mset.key_step), (1, -1, 2))
        self.assertEqual(
            mset.key_specs[0][b"find_keys"],
            {b"type": b"range", b"spec": {b"lastkey": -1, b"keystep": 2, b"limit": 0}},
        )
        self.assertIn("write", flushdb.flags)
        self.assertFalse({"write", "readonly"} & set(ping.flags))
        self.assertIsNone(unknown)

    def test_command_getkeys_finds_the_keys_of_a_valid_call_that_has_any(self):
        conn = self.resp()
        conn.call("hello", 3)

        self.assert_replies(
            conn,
            ("command getkeys mset a 1 b 2", [b"a", b"b"]),
            ("command getkeysandflags get a", [[b"a", ["RO", "access"]]]),
            ("command getkeys get", ReplyError),
            ("command getkeys echo a", ReplyError),
            ("command getkeys unknown a", ReplyError),
        )

    def test_command_list_filters_by_pattern_category_or_module(self):
        conn = self.resp()
        conn.call("hello", 3)

        self.assert_replies(
            conn,
            ("command list filterby pattern getr*", [b"getrange"]),
            ("command list filterby aclcat dangerous", [b"flushdb", b"flushall"]),
            ("command list filterby module a", []),
            ("command list filterby", ReplyError),
        )
        self.assertEqual(conn.call("command", "list", "filterby", "pattern", ""), [])

    def test_the_guide_lists_exactly_the_commands_that_are_served(self):
        guide = (TOP / "api/guides/redis.md").read_text(encoding="utf-8")
        first_cells = re.findall(r"(?m)^\| `([^|]*)` \|", guide)  # such as: GET`, `MGET

        documented = {name.lower() for cell in first_cells for name in cell.split("`, `")}
        served = {CommandInfo(*entry).name.decode() for entry in self.resp().call("command")}

        self.assertEqual(documented, served)


@pytest.mark.quick
class Counts(CommandCase):
    """This test needs a daemon that has served no other."""

    def test_info_counts_the_keys_commands_and_connections_that_redis_cli_stat_shows(self):
        conn = self.resp()
        conn.call("mset", "a", 1, "b", 2)
        conn.call("set", "expires-in-a-table", 3, "ex", 1000)
        self.request("POST", "/admin/flush?wait=true")
        conn.call("set", "expires-in-the-memtable", 4, "ex", 1000)

        lines = conn.call("info").decode().split()

        self.assertIn("db0:keys=4,expires=2,avg_ttl=0", lines)  # an avg_ttl of 0 means unknown
        self.assertIn("total_commands_processed:3", lines)  # INFO itself is not counted yet
        self.assertIn("total_connections_received:1", lines)  # nor are those of HTTP
        self.assertIn("blocked_clients:0", lines)


class Clients(CommandCase):
    """Programs that were written for Redis."""

    def run_program(self, name, *args):
        """Runs a program of Redis against the daemon, and returns its output."""
        return subprocess.run(
            [require_program(name), "-p", str(self.resp_port), *args],
            check=True,
            capture_output=True,
            text=True,
            timeout=120,
        ).stdout.strip()

    def redis_py(self):
        client = require_module("redis").Redis(port=self.resp_port, decode_responses=True)
        self.addCleanup(client.close)
        return client

    def test_redis_cli_writes_in_both_versions_of_resp_and_scans(self):
        self.assertEqual(self.run_program("redis-cli", "set", "cli", "1"), "OK")
        self.assertEqual(self.run_program("redis-cli", "-3", "incr", "cli"), "2")
        self.assertEqual(self.run_program("redis-cli", "--scan", "--pattern", "cli*"), "cli")

    def test_redis_benchmark_completes_its_tests_of_strings(self):
        csv = self.run_program(
            "redis-benchmark", "-n", "2000", "-P", "4", "--csv", "-t", "ping,set,get,incr,mset"
        )

        # It runs PING twice: as an inline command, and as an array.
        self.assertEqual(
            re.findall(r'(?m)^"(PING|SET|GET|INCR|MSET)', csv),
            ["PING", "PING", "SET", "GET", "INCR", "MSET"],
            csv,
        )

    def test_redis_py_reads_values_expiries_scans_and_info(self):
        client = self.redis_py()
        numbers = {"k%d" % n: n for n in range(100)}

        client.set("foo", "bar", ex=9000)
        client.mset(numbers)

        self.assertEqual(client.get("foo"), "bar")
        self.assertIn(client.ttl("foo"), ALMOST_9000)
        self.assertEqual(sorted(client.scan_iter("k[0-9]*")), sorted(numbers))
        self.assertEqual(client.info()["redis_mode"], "standalone")

    def test_a_transaction_of_redis_py_runs_unless_its_watched_key_has_changed(self):
        client = self.redis_py()
        client.set("watched", "old")

        with client.pipeline() as undisturbed:
            undisturbed.watch("watched")
            undisturbed.multi()
            undisturbed.set("watched", "2").incr("watched").get("watched")
            self.assertEqual(undisturbed.execute(), [True, 3, "3"])

        with client.pipeline() as disturbed:
            disturbed.watch("watched")
            client.set("watched", "by another connection")
            disturbed.multi()
            disturbed.set("watched", "mine")
            self.assertRaises(require_module("redis").WatchError, disturbed.execute)

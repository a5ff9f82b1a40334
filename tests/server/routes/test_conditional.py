"""Conditions: If-Match and If-None-Match of writes, checks and validated gets of batches.

The ETag of a key is its revision in quotes, with a suffix for a JSON representation: "7", "7-json".
"""

import pytest

from harness import RAW, b64, url64
from route_case import ABSENT_REVISION, RouteCase, run_in_threads

pytestmark = pytest.mark.quick

WRONG_ETAG, OTHER_WRONG_ETAG = '"9000001"', '"9000002"'  # no test reaches these revisions


class ConditionalReads(RouteCase):
    def test_a_read_with_if_match_needs_a_tag_of_the_current_revision(self):
        """Only the revision counts, so a tag of any representation will do."""
        old = self.put(self.key(), b"old")
        new = self.put(self.key(), b"new")
        statuses = {
            '"%d"' % new: 200,
            '"%d-utf8"' % new: 200,
            '"%d", "%d"' % (old, new): 200,
            "*": 200,
            '"%d"' % old: 412,
            '"%d-json"' % old: 412,
            '"x"': 412,
            "x": 400,
        }  # a tag needs quotes

        for query in ("", "?raw", "?encoding=utf8"):
            for tags, status in statuses.items():
                with self.subTest(query=query, if_match=tags):
                    get, head = (
                        self.request(method, self.kv_path() + query, headers=[("If-Match", tags)])
                        for method in ("GET", "HEAD")
                    )

                    self.assertEqual((get.status, head.status), (status, status))
                    if status == 412:
                        problem = self.assert_problem(get, 412, "precondition_failed")
                        self.assertEqual(problem["current_revision"], new)

    def test_a_read_of_an_absent_key_gets_404_even_with_if_match(self):
        answer = self.request("GET", self.kv_path("absent"), headers=[("If-Match", "*")])

        self.assertEqual(answer.status, 404)

    def test_any_if_match_field_may_match_and_if_none_match_counts_only_then(self):
        revision = self.put(self.key(), b"v")
        right, wrong = ("If-Match", '"%d"' % revision), ("If-Match", WRONG_ETAG)
        already_cached = ("If-None-Match", '"%d-json"' % revision)

        for headers, status in (
            ([wrong, right], 200),
            ([right, wrong], 200),
            ([wrong, wrong], 412),
            ([right, already_cached], 304),
            ([wrong, already_cached], 412),
        ):
            answer = self.request("GET", self.kv_path(), headers=headers)

            self.assertEqual(answer.status, status, headers)


class MalformedTags(RouteCase):
    def test_the_error_says_whether_the_quotes_are_missing_or_the_list_is_malformed(self):
        self.put(self.key(), b"v")
        hints = {"12": "quoted", "12, 13": "quoted", "* *": "list", '"12" 13': "list"}

        for method, body in (("GET", None), ("PUT", b"w"), ("DELETE", None)):
            for field in ("If-Match", "If-None-Match"):
                for tags, hint in hints.items():
                    answer = self.request(method, self.kv_path(), body, [*RAW, (field, tags)])

                    detail = self.assert_problem(answer, 400, "invalid_request")["detail"]
                    self.assertIn(field, detail)
                    self.assertIn(hint, detail)


class ConditionalWrites(RouteCase):
    def send(self, method, name, *conditions):
        """Sends a request with these header fields, and returns the response. A PUT has the value
        "new"."""
        body = b"new" if method == "PUT" else None
        return self.request(method, self.kv_path(name), body, [*RAW, *conditions])

    def assert_put_succeeds(self, name, *conditions):
        self.assertEqual(self.send("PUT", name, *conditions).status, 200, conditions)
        self.assertEqual(self.get(self.key(name)), b"new")

    def assert_delete_succeeds(self, name, *conditions):
        self.assertEqual(self.send("DELETE", name, *conditions).status, 204, conditions)
        self.assertIsNone(self.get(self.key(name)))

    def assert_writes_succeed_on_absent_key(self, *conditions):
        """Both a PUT and a DELETE must succeed on the key "absent", which is absent afterwards."""
        self.assert_put_succeeds("absent", *conditions)
        self.delete(self.key("absent"))
        self.assert_delete_succeeds("absent", *conditions)

    def assert_writes_get_412(self, name, *conditions, current_revision):
        """Both a PUT and a DELETE must fail, name the key's revision, and change nothing."""
        before = self.get(self.key(name))
        for method in ("PUT", "DELETE"):
            answer = self.send(method, name, *conditions)
            problem = self.assert_problem(answer, 412, "precondition_failed")
            self.assertEqual(problem["current_revision"], current_revision, conditions)
            self.assertFalse(answer.says_close())
        self.assertEqual(self.get(self.key(name)), before)

    def test_if_match_allows_a_write_only_at_a_revision_that_it_names(self):
        """The tag may be of any representation, and anywhere in a list."""
        for form in ('"%d"', '"%d-json"', '"%d-utf8"', '"7", "%d"', '"%d-json","x"', ' , "%d" ,'):
            with self.subTest(form):
                revision = self.put(self.key("a"), b"old")
                for wrong in (revision - 1, revision + 1):
                    self.assert_writes_get_412(
                        "a", ("If-Match", form % wrong), current_revision=revision
                    )
                self.assert_put_succeeds("a", ("If-Match", form % revision))

                revision = self.put(self.key("a"), b"old")
                self.assert_delete_succeeds("a", ("If-Match", form % revision))
                self.assert_writes_get_412(
                    "a", ("If-Match", form % revision), current_revision=ABSENT_REVISION
                )

    def test_if_match_with_a_star_allows_a_write_only_while_the_key_exists(self):
        exists = ("If-Match", "*")
        self.assert_writes_get_412("a", exists, current_revision=ABSENT_REVISION)

        self.put(self.key("a"), b"old")
        self.assert_put_succeeds("a", exists)
        self.assert_delete_succeeds("a", exists)

        self.assert_writes_get_412("a", exists, current_revision=ABSENT_REVISION)

    def test_if_none_match_with_a_star_allows_a_write_only_while_the_key_is_absent(self):
        revision = self.put(self.key("a"), b"old")

        self.assert_writes_succeed_on_absent_key(("If-None-Match", "*"))
        self.assert_writes_get_412("a", ("If-None-Match", "*"), current_revision=revision)
        # Some clients put quotes around the star. It must still protect the key.
        self.assert_writes_get_412("a", ("If-None-Match", '"*"'), current_revision=revision)

    def test_if_none_match_stops_a_write_only_at_a_revision_that_it_names(self):
        """Weak tags count too (RFC 9110 section 13.1.2)."""
        for form in ('"%d"', '"%d-json"', '"%d-utf8"', '"7", "%d"', 'W/"%d"', 'W/"%d-json"'):
            with self.subTest(form):
                revision = self.put(self.key("a"), b"old")
                named, other = (("If-None-Match", form % n) for n in (revision, revision + 1))

                self.assert_writes_get_412("a", named, current_revision=revision)
                self.assert_put_succeeds("a", other)
                self.assert_put_succeeds("a", named)  # the key has a newer revision by now
                self.assert_writes_succeed_on_absent_key(named)

    def test_a_tag_that_only_resembles_the_revision_matches_no_key(self):
        """So If-Match always fails with it, and If-None-Match always holds. Even "0" is no
        exception, although 0 is the revision of an absent key."""
        revision = self.put(self.key("a"), b"old")
        for form in (
            '"{}-raw"',
            '"0{}"',
            '"+{}"',
            '"{}x"',
            '"-{}"',
            '"99999999999999999999{}"',
            '"0"',
            '""',
            '"-json"',
            '"%d"' % (2**64 - 1),
        ):
            tag = form.format(revision)

            self.assert_writes_get_412("a", ("If-Match", tag), current_revision=revision)
            self.assert_writes_get_412(
                "absent", ("If-Match", tag), current_revision=ABSENT_REVISION
            )

            self.assert_put_succeeds("a", ("If-None-Match", tag))
            self.assert_writes_succeed_on_absent_key(("If-None-Match", tag))
            revision = self.get_item("a")["revision"]

    def test_a_weak_tag_never_satisfies_if_match_and_the_error_says_so(self):
        """A proxy may have made the ETag weak, and then the client's revision looks right."""
        for form in ('W/"%d"', 'W/"%d-json"', WRONG_ETAG + ', W/"%d"'):
            revision = self.put(self.key("a"), b"old")
            condition = ("If-Match", form % revision)

            self.assert_writes_get_412("a", condition, current_revision=revision)
            for method in ("PUT", "DELETE", "GET"):
                problem = self.assert_problem(self.send(method, "a", condition), 412, names="weak")
                self.assertEqual(problem["current_revision"], revision)

    def test_several_if_match_fields_are_one_list(self):
        revision = self.put(self.key("a"), b"old")
        right, wrong = ("If-Match", '"%d"' % revision), ("If-Match", WRONG_ETAG)

        self.assert_writes_get_412(
            "a", wrong, ("If-Match", OTHER_WRONG_ETAG), current_revision=revision
        )
        self.assert_put_succeeds("a", wrong, right)

        star = ("If-Match", "*")  # it cannot be a member of a list
        self.assert_problem(self.send("PUT", "a", star, wrong), 400)
        self.assert_problem(self.send("PUT", "a", wrong, star), 400)

    def test_a_write_with_if_match_and_if_none_match_needs_both_to_hold(self):
        revision = self.put(self.key("a"), b"old")
        etag = '"%d"' % revision

        self.assert_writes_get_412(
            "a", ("If-Match", etag), ("If-None-Match", etag), current_revision=revision
        )
        self.assert_writes_get_412(
            "a", ("If-Match", WRONG_ETAG), ("If-None-Match", WRONG_ETAG), current_revision=revision
        )
        self.assert_put_succeeds("a", ("If-Match", etag), ("If-None-Match", WRONG_ETAG))

    def test_a_malformed_condition_is_refused_instead_of_ignored(self):
        self.put(self.key("a"), b"old")
        malformed = {
            "empty": "",
            "no quotes": "42",
            "one quote": '"42',
            "W/ in lower case": 'w/"42"',
            "no comma": '"42" "43"',
            "a star first in a list": '*, "42"',
            "a star last in a list": '"42", *',
            "two stars": "* *",
            "a blank in a tag": '"4 2"',
        }

        for field in ("If-Match", "If-None-Match"):
            for mistake, tags in malformed.items():
                for method in ("PUT", "DELETE"):
                    with self.subTest(mistake, field=field, method=method):
                        self.assert_problem(self.send(method, "a", (field, tags)), 400, names=field)

        self.assertEqual(self.get(self.key("a")), b"old")

    def test_conditions_also_apply_to_a_json_body_with_the_key_in_the_query(self):
        def status_of_put(condition):
            target = "/kv?key64=" + url64(self.key("a"))
            return self.request("PUT", target, {"value": b64(b"hi")}, [condition]).status

        self.assertEqual(status_of_put(("If-None-Match", "*")), 200)  # it creates the key
        self.assertEqual(status_of_put(("If-None-Match", "*")), 412)
        self.assertEqual(status_of_put(("If-Match", "*")), 200)
        self.assertEqual(status_of_put(("If-Match", WRONG_ETAG)), 412)

    @pytest.mark.many_writers
    def test_of_concurrent_creates_one_wins_and_the_others_learn_its_revision(self):
        clients = 8
        for name in ("new%d" % attempt for attempt in range(5)):
            answers = run_in_threads(
                lambda _, name=name: self.send("PUT", name, ("If-None-Match", "*")), clients
            )

            winner, *losers = sorted(answers, key=lambda answer: answer.status)
            self.assertEqual(winner.status, 200)
            for loser in losers:
                self.assertEqual(
                    (loser.status, loser.json().get("current_revision")),
                    (412, winner.json()["revision"]),
                )

    @pytest.mark.many_writers
    def test_concurrent_increments_by_compare_and_set_lose_no_update(self):
        clients, increments_each = 8, 10
        path = self.kv_path("counter")
        self.put(self.key("counter"), b"0")

        def try_increment(conn):
            old = conn.request("GET", path + "?raw")
            answer = conn.request(
                "PUT", path, b"%d" % (int(old.body) + 1), RAW + [("If-Match", old.header("ETag"))]
            )
            self.assertIn(answer.status, (200, 412))
            return answer.status == 200

        def increment(_):
            with self.connect() as conn:
                done = 0
                while done < increments_each:
                    done += try_increment(conn)

        run_in_threads(increment, clients)

        self.assertEqual(self.get(self.key("counter")), b"%d" % (clients * increments_each))


class BatchChecks(RouteCase):
    def assert_checks_fail(self, ops, current_revisions):
        """Sends a batch that must get 412 and have no effect. `current_revisions` is {index of an
        operation: revision of its key} for exactly those checks that must fail."""
        before = self.scan_own_keys()

        problem = self.assert_rejected_but_open(
            "POST", "/kv/batch", 412, {"ops": ops}, code="precondition_failed"
        )

        self.assertEqual(
            [(op["index"], op["current_revision"]) for op in problem["failed_ops"]],
            list(current_revisions.items()),
        )
        after = self.scan_own_keys()
        for member in ("items", "revision"):
            self.assertEqual(before[member], after[member])

    def test_a_batch_is_applied_if_all_its_checks_hold(self):
        revision = self.put(self.key("a"), b"1")
        checks = [
            self.op("check", "a", revision=revision),
            self.op("check", "absent", revision=ABSENT_REVISION),
            {"op": "check", "key64": url64(self.key("a")), "revision": revision},
        ]

        answer = self.batch(checks + [self.put_op("a", b"2")])

        self.assertEqual(answer["results"], [{"op": "check"}] * len(checks) + [{"op": "put"}])
        self.assertGreater(answer["revision"], revision)
        self.assertEqual(self.get(self.key("a")), b"2")

    def test_a_refused_batch_lists_each_failed_check_with_the_revision_of_its_key(self):
        revision_a, revision_b = self.put(self.key("a"), b"1"), self.put(self.key("b"), b"2")
        ops = [
            self.put_op("c", b"3"),
            self.op("check", "a", revision=revision_a + 1),  # index 1 fails
            self.op("check", "b", revision=revision_b),
            self.op("check", "b", revision=ABSENT_REVISION),  # index 3 fails
            self.op("delete", "a"),
            self.op("check", "absent", revision=revision_a),
        ]  # index 5 fails

        self.assert_checks_fail(
            ops, current_revisions={1: revision_a, 3: revision_b, 5: ABSENT_REVISION}
        )

    def test_a_check_ignores_the_writes_of_its_own_batch(self):
        old = self.put(self.key("a"), b"1")

        first = self.batch(
            [
                self.put_op("a", b"2"),
                self.op("check", "a", revision=old),
                self.put_op("new", b""),
                self.op("check", "new", revision=ABSENT_REVISION),
            ]
        )

        # A later batch does see those writes, with the revision that a get shows.
        (got,) = self.batch([self.op("get", "new")])["results"]
        self.assertEqual(got["revision"], first["revision"])
        self.batch([self.op("delete", "a"), self.op("check", "new", revision=got["revision"])])

    def test_checks_without_a_write_commit_nothing_if_they_hold(self):
        revision = self.put(self.key("a"), b"1")
        store_revision = self.scan("limit=1")["revision"]

        answer = self.batch(
            [
                self.op("check", "a", revision=revision),
                self.op("get", "a"),
                self.op("check", "absent", revision=ABSENT_REVISION),
            ]
        )

        self.assertEqual([result["op"] for result in answer["results"]], ["check", "get", "check"])
        self.assertEqual(answer["revision"], store_revision)

    def test_checks_can_also_fail_a_batch_that_only_reads(self):
        revision = self.put(self.key("a"), b"1")
        ops = [
            self.op("check", "a", revision=ABSENT_REVISION),
            self.op("get", "a"),
            self.op("check", "absent", revision=1),
        ]

        self.assert_checks_fail(ops, current_revisions={0: revision, 2: ABSENT_REVISION})

    def test_gets_among_the_checks_do_not_shift_the_index_of_a_failed_check(self):
        """The commit has conditions for the gets as well, which the client knows nothing of."""
        revision = self.put(self.key("a"), b"1")
        check_a = self.op("check", "a", revision=revision)
        ops = [
            self.op("get", "a"),
            self.op("check", "absent", revision=ABSENT_REVISION),
            self.put_op("a", b"2"),
            self.op("get", "a"),
            check_a,
        ]

        first = self.batch(ops)
        self.assertEqual(
            [result.get("value") for result in first["results"]],
            [b64(b"1"), None, None, b64(b"2"), None],
        )

        # The same batch fails now, because the first one has changed "a".
        self.assert_checks_fail(ops, current_revisions={ops.index(check_a): first["revision"]})

    def test_two_failed_checks_are_found_among_thousands_on_the_same_key(self):
        revision = self.put(self.key("a"), b"1")
        checks = [self.op("check", "a", revision=revision)] * 5000
        self.batch(checks + [self.put_op("b", b"")])  # succeeds

        early, late = 17, 4711  # any two places
        checks[early] = self.op("check", "a", revision=ABSENT_REVISION)
        checks[late] = self.op("check", "a", revision=revision + 1)

        self.assert_checks_fail(
            checks + [self.put_op("c", b"")], current_revisions={early: revision, late: revision}
        )

    def test_the_error_points_at_the_mistake_in_a_malformed_check(self):
        for mistake, members, pointer in (
            ("nothing to check", {}, "/ops/1"),
            ("a negative revision", {"revision": -1}, "/ops/1/revision"),
            ("a string", {"revision": "1"}, "/ops/1/revision"),
            ("a real number", {"revision": 1.0}, "/ops/1/revision"),
            ("null", {"revision": None}, "/ops/1/revision"),
            ("a value as well", {"revision": 1, "value": ""}, "/ops/1/value"),
            ("a ttl", {"revision": 1, "ttl": 1}, "/ops/1/ttl"),
            ("an encoding", {"revision": 1, "encoding": "utf8"}, "/ops/1/encoding"),
        ):
            with self.subTest(mistake):
                ops = [self.put_op("a", b""), self.op("check", "a", **members)]
                problem = self.assert_batch_rejected(ops, 400)

                self.assertEqual(problem["errors"][0]["pointer"], pointer)
        self.assertIsNone(self.get(self.key("a")))

    def test_a_revision_on_any_operation_but_a_check_is_refused_instead_of_ignored(self):
        for op in (self.put_op("a", b""), self.op("get", "a"), self.op("delete", "a")):
            problem = self.assert_batch_rejected([self.put_op("a", b""), op | {"revision": 1}], 400)

            self.assertEqual(problem["errors"][0]["pointer"], "/ops/1/revision")
        self.assertIsNone(self.get(self.key("a")))

    def commit_despite_conflicts(self, conn, ops):
        """Repeats a batch while the server gives it up for too many conflicts. Returns the JSON
        response."""
        while (answer := conn.request("POST", "/kv/batch", {"ops": ops})).status == 503:
            self.assertTrue(answer.header("Retry-After"), answer)
        self.assertEqual(answer.status, 200, answer)
        return answer.json()

    def assert_concurrent_swaps_form_a_chain(self, extra_ops):
        """Several clients send batches that read a key and replace its value. In the order of the
        revisions, each batch must have read what the one before it has written."""
        last_revision, last_value = self.put(self.key("a"), b"first"), b64(b"first")
        self.put(self.key("unchanged"), b"x")
        swaps = {}  # revision of a batch: (what it has read, what it has written)

        def swap_repeatedly(client):
            with self.connect() as conn:
                for turn in range(20):
                    value = b"%d/%d" % (client, turn)
                    answer = self.commit_despite_conflicts(
                        conn,
                        extra_ops
                        + [
                            self.op("get", "a"),
                            self.op("get", "unchanged"),
                            self.put_op("a", value),
                            self.op("get", "a"),
                        ],
                    )
                    *_, read, _, _, own = answer["results"]
                    self.assertEqual(own["value"], b64(value))
                    self.assertNotIn(answer["revision"], swaps)
                    swaps[answer["revision"]] = read, b64(value)

        run_in_threads(swap_repeatedly, threads=6)

        for revision, (read, written) in sorted(swaps.items()):
            self.assertEqual((read["revision"], read["value"]), (last_revision, last_value))
            last_revision, last_value = revision, written

    @pytest.mark.many_writers
    def test_gets_see_the_state_at_the_commit(self):
        self.assert_concurrent_swaps_form_a_chain(extra_ops=[])

    @pytest.mark.many_writers
    def test_gets_of_a_large_batch_see_the_state_at_the_commit(self):
        """A batch of this size runs on a worker thread instead of the event loop."""
        self.assert_concurrent_swaps_form_a_chain(extra_ops=[self.put_op("filler", bytes(60000))])

    @pytest.mark.many_writers
    def test_of_concurrent_batches_that_read_and_create_a_key_only_one_finds_it_absent(self):
        clients = 8

        def read_and_create(client):
            ops = [self.op("get", "new"), self.put_op("new", b"%d" % client)]
            with self.connect() as conn:
                got, _ = self.commit_despite_conflicts(conn, ops)["results"]
            return got["found"]

        found = run_in_threads(read_and_create, clients)

        self.assertEqual(sorted(found), [False] + [True] * (clients - 1))

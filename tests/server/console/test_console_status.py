"""The console's status screen, and the console of a cluster, in a real Chromium."""

import json
import pathlib

import pytest

from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from console_case import CHANGED_KEYS, DAY_S, ROWS, ConsoleCase
from constants import KIB, MIB
from harness import RAW, percent
from nemesis import ALWAYS, fault_switches

pytestmark = pytest.mark.integration

tab = None


def setUpModule():
    global tab
    tab = ConsoleCase.open_tab()


class Status(ConsoleCase):
    def test_the_status_shows_the_stores_figures_and_marks_them_while_the_server_is_silent(self):
        self.own_daemon().start()
        self.batch([self.put_op(str(number), b"") for number in range(7)])
        self.request("POST", "/admin/flush?wait=true")

        self.open(path="/ui/")
        tab.wait_for_text("7 entries · 1 table", ".layers li")
        self.assertIn("Ready", tab.text("h1"))
        self.assertIn(self.request("GET", "/version").json()["version"], tab.text(".state"))
        self.assertNotRegex(tab.text("main"), "NaN|undefined|null|Infinity")
        self.assertRegex(tab.text("main"), r"Table files\d+ B" + r"Live data in tablesabout \d+ B")

        # An offsite backup reports that it is three days and a minute old.
        history = self.request("GET", "/changes?wait=0").json()["history"]
        self.request("POST", "/offsite?history=%s&age_ms=%d" % (history, (3 * DAY_S + 60) * 1000))
        tab.until(r"/Offsite backup\s*3 d/.test(document.querySelector('main').innerText)")

        # While the server is down, the figures stay and are marked as old.
        self.daemon.kill()
        tab.wait_for_text("These statistics are", ".state")
        tab.wait_for_text("7 entries", ".stale")
        self.daemon.start()
        tab.wait_for_text("Ready", "h1")
        tab.until("!document.querySelector('.stale')")

    def test_the_status_shows_how_full_each_cache_with_a_size_is(self):
        """tmp/ has only a time to live, so it gets no row. The last prefix needs escapes."""
        self.own_daemon("--cache", "'tmp/ 1h, a/ 1MiB, é%41\\/ 2GiB'").start()
        empty_row = [r"é%41\\/", "0 B of 2 GiB", "0 %"]
        self.put(b"a/1", bytes(512 * KIB))

        self.open()
        self.wait_for_texts(".caches td", ["a/", "512 KiB of 1 MiB", "50 %", *empty_row])

        self.request("DELETE", "/kv?prefix=a/")
        self.wait_for_texts(".caches td", ["a/", "0 B of 1 MiB", "0 %", *empty_row])

    def test_a_full_disk_is_the_headline_and_the_status_says_that_deletes_still_work(self):
        switches = fault_switches(self.own_daemon().dir)
        self.daemon.env = switches.env()
        self.daemon.start()
        switches.set("disk_full", ALWAYS)
        self.daemon.until(lambda: self.request("PUT", "/raw/k", bytes(MIB)).status == 507)

        self.open()

        tab.wait_for_text("Disk full", "h1.bad")
        tab.wait_for_text("only deletes", "dd")
        self.assertIn("Full at this ratenow", tab.text("dl"))

    @pytest.mark.gate
    def test_expired_keys_stop_counting_as_cache_usage(self):
        """The store is idle after the put, so only the expiry can cause another measurement."""
        self.own_daemon("--cache", "'a/ 1MiB'").start()
        self.put(b"a/kept", bytes(256 * KIB))
        self.open()
        self.wait_for_texts(".caches td:nth-child(3)", ["25 %"])

        self.put(b"a/brief", bytes(512 * KIB), "?ttl=4")
        self.daemon.until(lambda: self.get(b"a/brief") is None)

        self.wait_for_texts(".caches td:nth-child(3)", ["25 %"])

    @pytest.mark.gate
    def test_large_cache_is_measured_again_soon(self):
        """A scan of few large values is quick, so the pause after it is short."""
        self.own_daemon("--cache", "'a/ 1GiB'").start()
        for number in range(20):
            self.put(b"a/%d" % number, bytes(10 * MIB), "?sync=false")
        self.daemon.stop()
        self.daemon.start()  # measures the cache
        self.open()
        tab.wait_for_text("200 MiB of", ".caches td")

        self.request("DELETE", "/kv?prefix=a/")

        tab.wait_for_text("0 B of", ".caches td")

    @pytest.mark.gate
    def test_damaged_table_is_not_said_to_be_empty(self):
        self.own_daemon().start()
        self.put(b"k", b"")
        self.request("POST", "/admin/flush?wait=true")
        self.daemon.stop()
        (table,) = pathlib.Path(self.daemon.data_dir).glob("*.sst")
        table.write_bytes(bytes(table.stat().st_size))
        self.daemon.args += ["--recovery-mode", "missing-tables"]
        self.daemon.start()

        self.open()

        tab.wait_for_text("Damaged", "h1")
        self.assertEqual(tab.texts(".layers li + li small"), ["entries unknown · 1 table"])

    @pytest.mark.gate
    def test_page_retries_its_first_request(self):
        outage = "window.realFetch = fetch; fetch = () => Promise.reject(new TypeError())"
        script = tab.call("Page.addScriptToEvaluateOnNewDocument", source=outage)
        self.addCleanup(tab.call, "Page.removeScriptToEvaluateOnNewDocument", **script)
        self.open()
        tab.wait_for_text("not responding", "#problem")

        tab.run("void (fetch = realFetch)")

        tab.wait_for_text("Ready", "h1")
        self.assertTrue(tab.run("document.querySelector('#problem').hidden"))

    @pytest.mark.gate
    def test_refresh_keeps_selected_text(self):
        """The version shares its text node with the uptime, which changes."""
        self.own_daemon().start()
        version = self.request("GET", "/version").json()["version"]
        self.open()

        for count, text in enumerate((version, "Serving reads", "Table files"), start=2):
            with self.subTest(text):
                tab.select_text(text)

                self.batch([self.put_op(text + str(number), b"") for number in range(count)])
                entries = self.request("GET", "/stats").json()["memtable"]["entries"]
                tab.wait_for_text("%d entries" % entries, ".layers li")

                self.assertEqual(tab.run("String(getSelection())"), text)

    @pytest.mark.gate
    def test_headline_reports_each_trouble_that_metrics_count(self):
        healthy = dict.fromkeys(("nodes", "nodes_ready", "members", "members_healthy"), 3)
        self.open()

        for changes, title in (
            ({}, "Ready"),
            ({"nodes_ready": 2, "members_healthy": 2}, "Ready, without 1 of 3 nodes"),
            ({"members_healthy": 2}, "Ready, without 1 etcd member"),
            ({"groups_down": 2}, "2 groups are down"),
            ({"foreign_hosts": 1}, "The cluster is split"),
            ({"nodes_differing": 1}, "Ready, but the nodes' settings differ"),
            ({"etcd_alarms": 1}, "etcd has raised an alarm"),
        ):
            with self.subTest(title):
                figures = {"ready": 1, **healthy, **changes}
                m = {"cluster_" + name: value for name, value in figures.items()}

                titles = tab.run(
                    """import("/ui/status_headline.js").then(({findTroubles}) =>
                    findTroubles({health: {status: "ok"}, m: %s}).map(([, title]) => title))"""
                    % json.dumps(m)
                )

                self.assertEqual(titles, [title])

    def test_troubles_are_listed_from_the_worst_to_the_mildest(self):
        """Calls findTroubles of status_headline.js with a state that has six troubles at once."""
        self.open()

        titles = tab.run("""import("/ui/status_headline.js").then(({findTroubles}) => findTroubles({
            health: {status: "ok", slots: "slots 0-99 have two owners"},
            m: {disk_free_bytes: 5, disk_size_bytes: 100},
            cluster: {cluster: "x", node: "a", state: "ready", groups_down: ["y", "z"],
                      etcd: {members: [{id: "1", name: "a", state: "down"}]}},
            nodes: [{name: "a", state: "ready"},
                    {name: "b", state: "fetching", differs_in: ["cache"]}],
        }).map(([, title]) => title))""")

        self.assertEqual(
            titles,
            [
                "Slots are disputed",
                "Groups y, z are down",
                "Ready, with little disk space on node a",
                "Ready, without node b",
                "Ready, without etcd member a",
                "Ready, but the nodes' settings differ",
            ],
        )

    def fake_metrics(self, *texts):
        """The page's next reads of /metrics get these texts, and then the last one again."""
        tab.run(
            """{
            const [real, texts] = [fetch, %s];
            fetch = async (url, options) => url.pathname != "/metrics" ? real(url, options)
                : new Response(texts.length > 1 ? texts.shift() : texts[0]);
        }"""
            % json.dumps(texts)
        )

    @staticmethod
    def traffic_metrics(fast, slow, failed):
        """Metrics with so many requests. Fast and failed ones took up to 1 ms, and slow ones 1 to
        101 ms. There are also slow, failed checks of /health, which the page must ignore."""
        lines = ['varve_build_info{version="1"} 1', "varve_commands_total 0"]
        for route, code, within_1_ms, total in (
            ("/kv/:key", 200, fast, fast + slow),
            ("/raw/:key", 503, failed, failed),
            ("/health", 503, 0, fast),
        ):
            lines += [
                'varve_http_request_duration_seconds_bucket{method="GET",route="%s",'
                'code="%d",le="%s"} %d' % (route, code, bound, count)
                for bound, count in (("0.001", within_1_ms), ("0.101", total), ("+Inf", total))
            ]
        return "\n".join([*lines, "process_start_time_seconds 1\n"])

    def test_errors_and_latencies_are_computed_from_the_difference_of_two_samples(self):
        """Between the samples there are 100 requests: 77 fast and 3 failed ones of up to 1 ms, and
        20 slow ones of 1 to 101 ms. Percentiles are interpolated within those bounds."""
        self.open("#keys")
        self.fake_metrics(
            self.traffic_metrics(fast=5000, slow=0, failed=50),
            self.traffic_metrics(fast=5000 + 77, slow=20, failed=50 + 3),
        )

        tab.click("Status")

        errors = "3"
        p50 = "630 µs"  # 50/80 of 1 ms, rounded
        p99 = "96 ms"  # 1 ms, and 19/20 of the next 100 ms
        self.wait_for_texts(".tile + .tile b", [errors, p50, p99])


class Clusters(ConsoleCase):
    def sign_in_at(self, node, token=None):
        self.origins.append(node.address_url)
        tab.sign_in_at(node, token)

    def assert_status_shows_three_ready_nodes_and_one_leader(self):
        self.wait_for_texts(".nodes td:nth-child(2)", ["ready"] * 3)
        self.daemon.until(
            lambda: (
                sorted(tab.texts(".nodes td:last-child .badge"))
                == ["follower", "follower", "leader"]
            )
        )

    def assert_status_warns_that_east2_is_silent(self):
        self.wait_for_texts(".nodes td:nth-child(2)", ["ready", "ready", "silent"])
        tab.wait_for_text("Ready, without node east2", "h1.warn")
        tab.wait_for_text("Start varved there")

    def assert_live_follows_only_east(self, key_of_east):
        """Writes that key."""
        tab.go("#live")
        tab.click("Start")
        tab.wait_for_text("only the keys of this node's group, east")
        tab.wait_for_text("Following")
        self.put(key_of_east.encode(), b"near")
        self.wait_for_texts(CHANGED_KEYS, [key_of_east])

    def assert_list_merges_both_groups(self, first, second):
        """The folder x/ has these two keys."""
        names = [key.removeprefix("x/") for key in (first, second)]
        tab.go("#keys?prefix=x/")
        self.wait_for_texts(ROWS, names)
        tab.click("Reverse")
        self.wait_for_texts(ROWS, names[::-1])
        tab.go("#keys?prefix=x/&reverse=true&after=" + percent(second.encode()))
        self.wait_for_texts(ROWS, names[:1])

    def assert_folder_is_deleted_in_both_groups(self):
        tab.go("#keys?prefix=x/")
        tab.click("Delete all")
        tab.type("dialog input", "x/")
        tab.click("Delete 2 keys", "dialog button")
        tab.wait_for_text("No key begins")

    def assert_status_says_that_east_is_down(self):
        tab.click("Status")
        tab.wait_for_text("Group east is down", "h1.bad")
        tab.wait_for_text("About 50 % of the keys")
        self.assertEqual(tab.texts(".groups td:first-child"), ["east down", "west this group"])

    def test_metrics_token_sees_statistics_of_one_node(self):
        """Such a token may not read /cluster, so the page says that it can't show the others."""
        (node,) = open_site(self).group("east", 1, **LONG_TIMEOUTS).start().nodes
        self.daemon = node
        created = node.request("POST", "/admin/tokens", {"name": "oncall", "scopes": ["metrics"]})

        self.sign_in_at(node, created.json()["token"])

        tab.wait_for_text("Traffic")
        self.assertIn("To see the other nodes", tab.text("main"))
        self.assertNotRegex(tab.text("main"), "NaN|undefined|null|false")

    def test_metrics_token_sees_that_node_is_dead(self):
        self.daemon, _, other = open_site(self).group("east", 3, **LONG_TIMEOUTS).start().nodes
        created = self.request("POST", "/admin/tokens", {"name": "oncall", "scopes": ["metrics"]})
        self.sign_in_at(self.daemon, created.json()["token"])
        tab.wait_for_text("Ready", "h1.good")

        other.kill()

        tab.wait_for_text("Ready, without 1 ", "h1.warn")  # its etcd member may be missed first

    def test_the_console_follows_a_cluster_that_loses_a_node_is_sharded_and_loses_a_group(self):
        """The steps share one test, because a cluster takes many seconds to start."""
        site = open_site(self)
        start_groups(
            [site.group("east", 3, **LONG_TIMEOUTS), site.group("west", 1, **LONG_TIMEOUTS)]
        )
        east0, east1, east2, west0 = site.nodes
        self.daemon = east0
        self.sign_in_at(east0)
        self.assert_status_shows_three_ready_nodes_and_one_leader()

        # A node fails. The store is not sharded yet, so no groups are listed.
        east2.kill()
        self.assert_status_warns_that_east2_is_silent()
        self.assertEqual(tab.texts(".groups"), [])

        # Each group gets half of the 16,384 slots. The console at east0 reaches the keys of both.
        shard(east=east0, west=west0)
        self.wait_for_texts(".groups td:nth-child(2)", ["0–8191", "8192–16383"])
        of_east, of_west = "x/{bar}", "x/{foo}"  # in the slots 5061 and 12182
        self.daemon.until(lambda: west0.request("PUT", "/kv/" + of_west, b"far", RAW).status == 200)
        self.assert_live_follows_only_east(of_east)
        self.edit(of_east.encode())
        self.save()
        self.assert_list_merges_both_groups(of_east, of_west)
        tab.go("#value?key=" + percent(of_west.encode()))
        tab.wait_for_text("far", "pre")
        self.assert_folder_is_deleted_in_both_groups()

        # All of east fails. The console at west0 says so, and still shows the keys of west, even
        # one without a hash tag ("foo" is in the slot 12182).
        self.sign_in_at(west0)
        east1.kill()
        east0.kill()
        self.assert_status_says_that_east_is_down()
        self.assertEqual(west0.request("PUT", "/kv/foo?ttl=7200", b"still here", RAW).status, 200)
        tab.go("#value?key=foo")
        tab.wait_for_text("still here", "pre")
        tab.wait_for_text("expires in")

    @pytest.mark.races_timer
    def test_a_node_without_a_quorum_says_so_and_shows_no_requests_as_accepted(self):
        self.daemon, other = open_site(self).group("n", 2, cluster_timeout="2s").start().nodes

        other.kill()
        self.sign_in_at(self.daemon)

        tab.wait_for_text("No quorum on node n0", "h1.bad")
        self.assertIn("rejected", tab.texts("dd"))
        self.assertNotIn("accepted", tab.texts("dd"))

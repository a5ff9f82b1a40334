"""The checks of virtual_machine.sh. They share one guest, in which the packages are installed. All
HTTP requests come from the host, which is another machine to the guest."""

import base64
import concurrent.futures
import contextlib
import itertools
import os
import pathlib
import random
import ssl
import tempfile
import unittest

from constants import KIB, MIB
from guest import Disk, Guest
from harness import b64, until
from http_client import Connection, ProtocolError, make_request
from probes import limit_receive_buffer
from tokens import bearer_token

DISK_BYTES = 512 * MIB  # XFS needs 300 MB
POWER_CUTS = 6  # on each file system

cleanup = contextlib.ExitStack()
guest = disk = None

OPEN_WITHOUT_TOKENS = "printf 'listen = 0.0.0.0:7070\\ninsecure = true\\n' >>/etc/varve/varved.conf"

# Returns to a new installation, with varved stopped.
RESET = """
    systemctl kill --signal=KILL 'varve*.service' || true
    systemctl stop 'varve*'
    systemctl reset-failed
    if mountpoint -q /srv/varve; then umount /srv/varve; fi
    if mountpoint -q /srv/export; then systemctl stop nfs-server; umount /srv/export; fi
    cd /etc/systemd/system
    rm -rf varve* *.wants/varved.socket *.wants/varved@* *.wants/varve-*
    rm -rf /etc/varve/* /var/lib/varve* /var/lib/private/varve*
    cp /usr/share/varve/varved.conf /etc/varve
    systemctl daemon-reload"""


def setUpModule():
    global guest, disk
    with contextlib.ExitStack() as started:
        folder = pathlib.Path(started.enter_context(tempfile.TemporaryDirectory()))
        disk = Disk(folder, DISK_BYTES)
        started.callback(disk.power_off)
        guest = Guest(pathlib.Path(os.environ["GUEST_IMAGE"]), folder, disk)
        started.callback(guest.close)
        guest.wait_for_boot()
        guest.run("""DEBIAN_FRONTEND=noninteractive dpkg --install /packages/*.deb
            varve health
            useradd --system varve""")
        cleanup.push(started.pop_all())


def tearDownModule():
    cleanup.close()


def connect(port=7070, tls=None):
    return Connection(guest.ports[port], tls)


def request(method, target, body=None):
    with connect() as conn:
        return conn.request(method, target, body)


def add_drop_in(unit, command):
    """Does what `systemctl edit` would, with the output of a command in the guest."""
    guest.run(f"""mkdir -p /etc/systemd/system/{unit}.d
        {command} >>/etc/systemd/system/{unit}.d/override.conf
        systemctl daemon-reload""")


class GuestCase(unittest.TestCase):
    def setUp(self):
        guest.run(RESET)

    def secure(self):
        """Follows the README, and returns a new token."""
        self.assertIn("serves the network", guest.run("varve-tool secure"))
        return guest.run("varve token create app --scopes read,write")

    def assert_only_the_token_is_served(self, token, ca="varve-ca.pem", port=7070):
        tls = ssl.create_default_context(cadata=guest.run("cat /etc/varve/" + ca))
        with connect(port, tls) as conn:
            self.assertEqual(conn.request("PUT", "/raw/k", b"v", bearer_token(token)).status, 200)
            self.assertEqual(conn.request("GET", "/raw/k").status, 401)

    def serve_from_mounted_disk(self):
        """Follows "Keep the data in another directory" of operate.md, and serves the network."""
        add_drop_in("varved.service", "block operate.md DynamicUser=no")
        guest.run(f"""block operate.md useradd | sh -e
            sync -f /srv/varve
            {OPEN_WITHOUT_TOKENS}
            systemctl start varved""")


class Network(GuestCase):
    def test_by_default_another_machine_cannot_connect(self):
        guest.run("systemctl start varved; varve health")

        self.assertRaises((OSError, ProtocolError), request, "GET", "/health")

    def test_varved_refuses_an_unprotected_address(self):
        guest.run("echo 'listen = 0.0.0.0:7070' >>/etc/varve/varved.conf")

        guest.run("! systemctl start varved")

        guest.run("wait_until journalctl -u varved --grep 'is not a loopback address'")

    def test_insecure_serves_another_machine(self):
        guest.run(OPEN_WITHOUT_TOKENS + "; systemctl start varved")

        self.assertEqual(request("PUT", "/raw/k", b"v").status, 200)

    def test_the_guide_opens_an_instance(self):
        guest.run("block operate.md '> /etc/varve/orders.conf' | sh -e")

        guest.run("block operate.md 'cluster secret' | sh -e")
        add_drop_in("varved@orders.service", "block operate.md LoadCredential")
        token = guest.run("block operate.md 'restart varved@orders' | sh -e")

        self.assert_only_the_token_is_served(token, ca="orders-ca.pem", port=7071)

    def test_the_guide_opens_the_socket_unit(self):
        token = self.secure()

        add_drop_in("varved.socket", "block operate.md ListenStream")
        guest.run("block operate.md 'now varved.socket' | sh -e")

        self.assert_only_the_token_is_served(token)
        guest.run("echo 'listen = 127.0.0.1:7070' >>/etc/varve/varved.conf")  # the socket wins
        self.assertIn("serves the network", guest.run("varve-tool secure"))

    def test_secure_changes_nothing_while_the_socket_unit_keeps_others_out(self):
        for verb in "start", "enable":  # one that is only enabled takes over after a reboot
            with self.subTest(verb):
                guest.run(f"systemctl stop varved.socket; systemctl {verb} varved.socket")

                error = guest.run("! varve-tool secure 2>&1")

                self.assertIn("varved.socket listens on 127.0.0.1:7070", error)
                self.assertEqual(guest.run("ls /etc/varve"), "varved.conf")


class Reboot(GuestCase):
    def test_a_secured_server_comes_back_with_its_keys_and_tokens(self):
        token = self.secure()
        guest.run("varve put before reboot")

        guest.reboot()

        self.assertEqual(guest.run("varve get before"), "reboot")
        self.assert_only_the_token_is_served(token)


class MemoryLimits(GuestCase):
    def assert_serves_more_data_than_memory(self, setting):
        limit, value = 128 * MIB, random.randbytes(512 * KIB)
        add_drop_in("varved.service", f"printf '[Service]\\n{setting}={limit}\\n'")
        guest.run(OPEN_WITHOUT_TOKENS + "; systemctl start varved")
        self.assertEqual(request("GET", "/stats").json()["memory"]["budget_bytes"], limit // 2)
        targets = ["/raw/%d" % n for n in range(2 * limit // len(value))]

        with concurrent.futures.ThreadPoolExecutor(4) as clients:
            puts = set(clients.map(lambda target: request("PUT", target, value).status, targets))
            gets = set(clients.map(lambda target: request("GET", target).body == value, targets))

        self.assertEqual((puts, gets), ({200}, {True}))
        self.assertEqual(guest.run("systemctl show -P NRestarts varved"), "0")

    def test_varved_is_not_killed_under_memory_max(self):
        self.assert_serves_more_data_than_memory("MemoryMax")

    def test_varved_does_not_stall_under_memory_high(self):
        self.assert_serves_more_data_than_memory("MemoryHigh")


class Writer:
    """Writes pairs of keys, each in one batch, until that fails. Each pair gets the next number, so
    after a power cut the store must have all pairs up to some number, and nothing after it."""

    def __init__(self, prefix, sync_every):
        self.prefix, self.sync_every = prefix, sync_every
        self.acknowledged = self.durable = 0  # numbers of pairs

    def pair(self, number):
        source = random.Random(self.prefix + str(number))
        return {
            "%s%06d%s" % (self.prefix, number, half): source.randbytes(
                source.choice((20, 300, 5000))
            )
            for half in "ab"
        }

    def run(self):
        with contextlib.suppress(OSError, ProtocolError), connect() as conn:
            for count in itertools.count(1):
                ops = [
                    {"op": "put", "key": key, "value": b64(value)}
                    for key, value in self.pair(count - 1).items()
                ]
                syncs = count % self.sync_every == 0
                target = "/kv/batch" if syncs else "/kv/batch?sync=false"
                if conn.request("POST", target, {"ops": ops}).status != 200:
                    return
                self.acknowledged = count
                if syncs:  # that also covers all earlier writes
                    self.durable = count

    def read_stored(self):
        stored, after = {}, ""
        while items := request("GET", "/kv/range?limit=1000&prefix=" + self.prefix + after).json()[
            "items"
        ]:
            stored |= {item["key"]: base64.b64decode(item["value"]) for item in items}
            after = "&after=" + items[-1]["key"]
        return stored


class FileSystem:
    """The subclass has `mkfs`, the command that formats the disk."""

    def setUp(self):
        super().setUp()
        # Small memtables make flushes and compactions run, so that the faults hit those too.
        guest.run(f"""wipefs -a /dev/vdb; {self.mkfs} /dev/vdb; mount -m /dev/vdb /srv/varve
            echo 'memtable_bytes = 1MiB' >>/etc/varve/varved.conf""")
        self.serve_from_mounted_disk()

    def cut_power_under(self, writers):
        """Cuts the disk's power after a random number of writes. Then varved and the page cache go,
        as they would with the machine's power, and varved starts again."""
        writes = random.randrange(200, 600)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            running = [pool.submit(writer.run) for writer in writers]
            until(lambda: sum(writer.acknowledged for writer in writers) >= writes, "no writes")
            disk.power_off()
            guest.run("systemctl kill -s KILL varved; systemctl stop varved; umount /srv/varve")
        for future in running:
            future.result()

        disk.power_on()
        guest.run("""wait_until dd if=/dev/vdb of=/dev/null count=8 iflag=direct
            blockdev --flushbufs /dev/vdb; mount /dev/vdb /srv/varve; systemctl start varved""")

    def test_power_cuts_lose_no_durable_write(self):
        all_writers = []

        for cut in range(POWER_CUTS):
            # After 64 commits without a sync, the WAL is written through a mapping.
            periods = (1, 1, 3) if cut % 2 == 0 else (150,)
            writers = [Writer("%d/%d/" % (cut, n), period) for n, period in enumerate(periods)]
            self.cut_power_under(writers)
            all_writers += writers

        for writer in all_writers:
            stored = writer.read_stored()
            pairs = len(stored) // 2
            self.assertGreaterEqual(pairs, writer.durable, "lost writes of " + writer.prefix)
            self.assertTrue(
                stored
                == {
                    key: value
                    for number in range(pairs)
                    for key, value in writer.pair(number).items()
                }
            )

    def test_the_store_recovers_from_a_full_disk_by_itself(self):
        value, conn = random.randbytes(3000), self.enterContext(connect())
        statuses = []  # by the number of the key

        def put():
            target = "/raw/%06d?sync=false" % len(statuses)
            statuses.append(conn.request("PUT", target, value).status)
            return statuses[-1]

        # Another program fills the disk while the WAL is mapped. The puts that follow its first
        # part keep it so.
        guest.run("cd /srv/varve; fallocate -l $(($(df --output=avail . | tail -1) - 50000))K big")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            filling = pool.submit(
                guest.run,
                """cd /srv/varve
                for round in 1 2 3; do cat /dev/zero >>rest || sync -f .; done""",
            )
            while not filling.done():
                put()
        filling.result()
        while put() == 200:
            pass

        self.assertEqual(conn.request("GET", "/health").json()["status"], "no_space")
        guest.run("cd /srv/varve; rm big rest; sync -f .")
        until(lambda: put() == 200, "puts are still refused")
        self.assertEqual(guest.run("systemctl show -P NRestarts varved"), "0")
        keys = {int(key) for key in guest.run("systemctl restart varved; varve ls").split()}
        self.assertLessEqual({n for n, status in enumerate(statuses) if status == 200}, keys)
        self.assertNotIn(507, {statuses[key] for key in keys})  # those were refused


class Ext4(FileSystem, GuestCase):
    mkfs = "mkfs.ext4 -b 4096"


class Xfs(FileSystem, GuestCase):
    mkfs = "mkfs.xfs"


class Btrfs(FileSystem, GuestCase):
    mkfs = "mkfs.btrfs"


class Nfs(GuestCase):
    """The guest mounts its own export. The store, the backups and the bucket are all there."""

    def setUp(self):
        super().setUp()
        guest.run("""wipefs -a /dev/vdb; mkfs.ext4 /dev/vdb; mount -m /dev/vdb /srv/export
            echo '/srv/export localhost(rw,sync,no_root_squash,no_subtree_check)' >/etc/exports
            printf '[nfsd]\\ngrace-time=10\\nlease-time=10\\n' >/etc/nfs.conf
            systemctl start nfs-server
            mount -m -t nfs4 127.0.0.1:/srv/export /srv/varve""")
        self.serve_from_mounted_disk()

    def test_bases_follow_each_other_and_can_be_restored(self):
        guest.run("""cd /srv/varve; mkdir scratch; varve put user/1 Ada
            systemd-run --unit=varve-to -p StandardError=truncate:/tmp/log \\
                varve backup to /srv/varve/bucket --interval 1s --every 3s --keep 1d
            wait_until sh -c 'varve incr hits; [ $(grep -c "is complete" /tmp/log) -ge 3 ]'
            systemctl stop varve-to""")

        guest.run("""cd /srv/varve; varve-tool restore bucket restored
            TMPDIR=/srv/varve/scratch varve-tool drill bucket""")

        self.assertEqual(guest.run("varve --url /srv/varve/restored get user/1"), "Ada")
        self.assertEqual(guest.run("find /srv/varve -name '*.partial'"), "")

    def test_a_backup_can_be_replaced_while_it_is_being_downloaded(self):
        request("PUT", "/raw/large", random.randbytes(15 * MIB))  # more than all buffers on its way
        request("POST", "/admin/flush?wait=true")
        self.assertEqual(request("POST", "/admin/backup", {"name": "daily"}).status, 200)
        table = guest.run("basename /srv/varve/backups/daily/*.sst")
        download = self.enterContext(connect())
        limit_receive_buffer(download, 64 * KIB)
        download.send(make_request("GET", "/admin/backups/daily/" + table))
        until(download.peek)

        self.assertEqual(request("DELETE", "/admin/backups/daily").status, 204)
        self.assertEqual(request("POST", "/admin/backup", {"name": "daily"}).status, 200)

        # The download ends well, and the next backup removes what it has kept.
        self.assertGreater(len(download.response().body), 15 * MIB)
        self.assertEqual(download.request("POST", "/admin/backup", {"name": "next"}).status, 200)
        self.assertEqual(guest.run("ls /srv/varve/backups").split(), ["daily", "next"])

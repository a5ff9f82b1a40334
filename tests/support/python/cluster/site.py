"""Machines, the clusters that they form, and the site that holds them."""

import concurrent.futures
import contextlib
import functools
import os
import pathlib
import secrets
import ssl
import tempfile

from harness import (
    SharedTlsSocket,
    client_context,
    free_port,
    make_certificate,
    require_program,
    varved_path,
)

from .commands import cluster_tool
from .etcd import Child, SeparateEtcd
from .isolation import Disk, Host, MountNamespace, become_router, call, prepare_disks
from .node import Node

# The nodes are set up as behind a load balancer, whose name is in server_names.
DOMAIN = "varve.test"
HOST_NAME, BALANCER_NAME = "m%d." + DOMAIN, "db." + DOMAIN
MACHINES_MAX = 50
ETCD_SNAPSHOT_ENTRIES = 1000  # as in child_process.c


def new_secret():
    return "varve-secret-" + secrets.token_hex(32)


def write_secret(path, *lines):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        print(*lines, sep="\n", file=file)
    return path


class Machine:
    """`node` is its varved. `member` is that node's child, or None with a separate etcd."""

    def __init__(self, group, name):
        self.group, self.site, self.name = group, group.site, name
        self.host_name, self.address, self.launcher = self.site.new_host()
        self.node = Node(self)
        self.member = None if group.separate_etcd else Child(self)
        self.programs = [program for program in (self.member, self.node) if program]

    def free_url(self):
        """A URL of this machine at which nothing listens."""
        return "https://%s:%d" % (self.host_name, free_port())

    def slow_link(self, bits_per_s, queue_ms=30):
        """A context in which its link has this rate. This and the next two need Site.has_links."""
        return self.site.hosts[self.address].slow_link(bits_per_s, queue_ms)

    def received_bytes(self):
        return self.site.hosts[self.address].traffic()[0]

    def sent_bytes(self):
        return self.site.hosts[self.address].traffic()[1]

    def start(self):
        self.node.start(wait=False)

    def kill(self):
        """Returns when etcd has exited too."""
        self.node.kill()
        if self.member:
            self.member.wait_for_exit()

    def wipe(self):
        """Kills it, and deletes the data of both programs."""
        self.kill()
        for program in self.programs:
            program.delete_data()


class Group:
    """A cluster. Its first node creates it, when the test first waits for that node to be ready.
    A node that is down takes its vote along, so only a group of three can lose one."""

    def __init__(self, site, name, nodes, separate_etcd, settings):
        self.site, self.name, self.separate_etcd = site, name, separate_etcd
        self.settings = {
            "cluster": name,
            "secret_file": site.secret_file,
            "server_names": BALANCER_NAME,
            **settings,
        }
        self.machines, self.nodes = [], []
        self.founder_count = max(nodes, 1)
        for _ in range(nodes):
            self.add_machine()

        # cluster_join lists the first machines, and only now are all their ports known.
        for node in self.nodes:
            node.settings |= self._etcd_settings(node) | settings

    @property
    def url(self):
        """The URLs of all nodes, separated by commas."""
        return ",".join(node.url for node in self.nodes)

    def _etcd_settings(self, node):
        if not self.separate_etcd:
            hosts = (one.url.removeprefix("https://") for one in self.nodes[: self.founder_count])
            return {"cluster_join": ",".join(hosts)}

        # Each node has another member as its nearest.
        urls = [member.url for member in self.separate_etcd]
        nearest = self.nodes.index(node) % len(urls)
        certificate, key = self.site.other_certificate
        return {
            "etcd_endpoints": ",".join(urls[nearest:] + urls[:nearest]),
            "etcd_ca_file": certificate,
            "etcd_cert_file": certificate,
            "etcd_key_file": key,
        }

    def add_machine(self, **settings):
        """Does not start it. It is named after the group: shop0, shop1 and so on."""
        machine = Machine(self, "%s%d" % (self.name, len(self.machines)))
        self.site.undo.callback(machine.node.remove)
        self.site.undo.callback(machine.kill)

        machine.node.creates_cluster = not self.machines
        self.machines.append(machine)
        self.nodes.append(machine.node)
        machine.node.settings |= self._etcd_settings(machine.node) | self.settings | settings
        return machine

    def start(self):
        """Starts all machines at once. Returns when all nodes are ready and know each other."""
        for machine in self.machines:
            machine.start()
        for node in self.nodes:
            node.wait_ready()
        for node in self.nodes:
            node.until(
                lambda node=node: (
                    len(node.request("GET", "/cluster").json()["nodes"]) == len(self.nodes)
                ),
                "the nodes know each other",
            )
        return self

    def stop(self):
        """Each node must exit cleanly. The first goes last: it usually has etcd's leader, which
        would wait for a successor."""
        for node in reversed(self.nodes):
            node.stop()

    @staticmethod
    def write_until_etcd_needs_snapshot(machines):
        """Writes at these machines, which are a quorum, until their etcds have dropped the entries
        that an absent member lacks. Returns the size of the snapshot that it then gets instead."""

        def write_entries(node):
            with node.connect() as conn:
                for _ in range(ETCD_SNAPSHOT_ENTRIES // len(machines) + 50):
                    conn.request("PUT", "/raw/outrun", secrets.token_bytes(2000))

        nodes = [machine.node for machine in machines]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(write_entries, nodes))

        # etcd keeps thousands of older entries in memory, but only until it restarts.
        for machine in machines:
            machine.kill()
        for machine in machines:
            machine.start()
        for node in nodes:
            node.wait_ready()
        return os.path.getsize(machines[0].member.data_dir + "/member/snap/db")

    def log_tails(self):
        """A child writes to the log of its node."""
        return "\n".join(
            "%s: %s" % (machine.name, machine.node.log_tail()) for machine in self.machines
        )


def start_groups(groups):
    """Starts them all at once, and returns them as a list."""
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return list(pool.map(Group.start, groups))


def cut_power(machines):
    """Kills these machines at once, and drops what they have not synced. Each must run its own
    etcd."""
    for machine in machines:
        machine.node.process.kill()
    for machine in machines:
        machine.node.process.wait()
        machine.member.wait_for_exit()
        for program in machine.programs:
            program.disk.lose_power()


class Site:
    """Groups that share a secret. A client needs `token`, which is the administrator's, and
    `ca_file` or the ssl.SSLContext `tls`. Other tokens come from the setting token_file.

    What the system does not allow is left out, and a test that needs it must `require` it:

    has_names   The nodes see an /etc/hosts of the site's own. Otherwise they use addresses.
    has_links   Each machine has a network namespace. Otherwise no link can be cut.
    has_disks   Each program has a file system. Otherwise a power cut only kills.

    The last two need root and `isolates`. Create and close such a site on the main thread. The
    file systems are small and in memory, so a site for much data declines them.
    """

    def __init__(self, isolates=False, has_disks=True):
        varved_path()
        require_program("etcd")
        self.groups, self.host_count = [], 0
        self.hosts = {}  # address: Host; only with has_links
        self.undo, self.is_closed = contextlib.ExitStack(), False
        self.dir = self.undo.enter_context(tempfile.TemporaryDirectory(prefix="varve-site-"))

        self.has_links = isolates and self._attempt(become_router)
        self.has_disks = (
            isolates and has_disks and self._attempt(functools.partial(prepare_disks, self.dir))
        )
        self.has_names = self._attempt(self._prepare_names)
        self.launcher = self.mounts.launcher if self.has_names else []

        self.secret_file, self.ca_file = self.dir + "/secret", self.dir + "/ca.pem"
        self.set_secrets(new_secret())

    def _attempt(self, prepare):
        """Returns whether `prepare(undo)` has worked. If not, its first steps are undone."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            prepare(undo)
            self.undo.push(undo.pop_all())
            return True
        return False

    def _prepare_names(self, undo):
        """etcd ignores preloaded libraries, so only /etc/hosts works for all programs. It lists
        future machines too, because etcd caches the file."""
        with open(self.dir + "/hosts", "w", encoding="ascii") as file:
            print("127.0.0.1 localhost", file=file)
            for number in range(1, MACHINES_MAX + 1):
                address = Host.ADDRESS % number if self.has_links else "127.0.0.1"
                print(address, HOST_NAME % number, file=file)

        self.mounts = undo.enter_context(contextlib.closing(MountNamespace()))
        self.mounts.replace("/etc/hosts", file.name)

        # The system may be set up to ask a name server or a daemon, and not to read the file.
        if os.path.exists("/etc/nsswitch.conf"):
            pathlib.Path(self.dir, "nsswitch.conf").write_text("hosts: files\n")
            self.mounts.replace("/etc/nsswitch.conf", self.dir + "/nsswitch.conf")
        call(*self.mounts.launcher, "getent", "hosts", HOST_NAME % 1)

    # Credentials

    def set_secrets(self, *lines):
        """Writes the secret's file, and derives what clients need. Nodes read it as they start."""
        write_secret(self.secret_file, *lines)
        self.token = cluster_tool("token", self.secret_file).strip()
        pathlib.Path(self.ca_file).write_text(cluster_tool("ca", self.secret_file))
        self.tls = client_context(self.ca_file)
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT
        self.tls.sslsocket_class = SharedTlsSocket

    @property
    def client_launcher(self):
        """The prefix of a client's command. It supplies the host names, the CA and the token."""
        return [
            *self.launcher,
            "env",
            "VARVE_CACERT=" + self.ca_file,
            "NODE_EXTRA_CA_CERTS=" + self.ca_file,
            "VARVE_CLIENT_TOKEN=" + self.token,
        ]

    @functools.cached_property
    def other_certificate(self):
        """The paths of a certificate and its key that do not come from the secret. It is
        self-signed, and valid for all host names and for 127.0.0.1."""
        return make_certificate(self.dir, "other", ["*." + DOMAIN])

    def fake_node_tls(self):
        """The ssl.SSLContext for a server of the test that takes the place of a node. Commands
        trust it from now on, and the nodes that exist do so from their next start."""
        certificate, key = self.other_certificate
        with open(self.ca_file, "a", encoding="ascii") as file:
            file.write(pathlib.Path(certificate).read_text())
        for node in self.nodes:
            node.settings["peer_ca_file"] = certificate

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        context.sslsocket_class = SharedTlsSocket
        return context

    # Machines

    def group(self, name, nodes=3, separate_etcd=(), **settings):
        """Adds a group, and does not start it. `settings` are those of varved. With
        `separate_etcd`, a list of members from `new_etcd`, the nodes run no etcd of their own."""
        self.groups.append(Group(self, name, nodes, separate_etcd, settings))
        return self.groups[-1]

    @property
    def nodes(self):
        return [node for group in self.groups for node in group.nodes]

    def new_etcd(self):
        """Adds a separate member of etcd, and does not start it. Few users run one, so this is only
        for a test that must stand between a node and etcd. Say why in a comment."""
        path = tempfile.mkdtemp(prefix="etcd-", dir=self.dir)
        member = SeparateEtcd(path, *self.other_certificate)
        self.undo.callback(member.kill)
        return member

    def new_host(self):
        """Returns the name and the address of a new machine, and the prefix of its commands."""
        self.host_count += 1
        assert self.host_count <= MACHINES_MAX

        address, launcher = "127.0.0.1", self.launcher
        if self.has_links:
            host = self.undo.enter_context(contextlib.closing(Host(self.host_count)))
            address, launcher = host.address, host.launcher + launcher
            self.hosts[address] = host
        return HOST_NAME % self.host_count if self.has_names else address, address, launcher

    def disk(self, name, size):
        return Disk("%s/%s" % (self.dir, name), size if self.has_disks else None)

    @contextlib.contextmanager
    def _drop(self, selectors):
        """Meanwhile the router drops the packets that match one of these selectors of `ip rule`."""

        def change(verb):
            call(
                "ip",
                "-batch",
                "-",
                script="".join(
                    "rule %s %s blackhole\n" % (verb, selector) for selector in selectors
                ),
            )

        change("add")
        try:
            yield
        finally:
            change("del")

    def cut_links(self, links):
        """A context in which all packets from the first to the second machine of each pair are
        dropped."""
        return self._drop(
            ["from %s to %s" % (source.address, target.address) for source, target in links]
        )

    def close_ports(self, ports):
        """A context in which a firewall drops all packets to each (machine, port)."""
        return self._drop(
            ["to %s ipproto tcp dport %d" % (machine.address, port) for machine, port in ports]
        )

    def unplug(self, machine):
        """A context in which the machine's link is dead, also for clients."""
        return self.hosts[machine.address].dead_link()

    def expect_open(self):
        """Keeps a thread that outlives a failed test from starting a program."""
        if self.is_closed:
            raise AssertionError("the site is closed")

    def close(self):
        """Kills all programs, and deletes their files. Raises a sanitizer's report."""
        self.is_closed = True
        self.undo.close()


def open_site(case, isolates=False):
    """A site that lasts as long as `case`, which is a test or a class of tests."""
    site = Site(isolates)
    (case.addClassCleanup if isinstance(case, type) else case.addCleanup)(site.close)
    return site

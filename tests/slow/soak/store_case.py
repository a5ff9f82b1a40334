"""The store that the soak and the mix run on: a server, a cluster or two groups. Each has TLS,
tokens, a Redis port and a continuous backup to an encrypted bucket."""

import os
import unittest.mock

import harness
from buckets import BackupProcess, BucketCase, FolderAsS3
from cluster import open_site, start_groups, varve
from tokens import write_private


class StoreCase(BucketCase):
    """`groups` are the clusters, of which a single server has none. `nodes` are all servers that
    belong to the store now. Clients take their token from `token_file("app")`."""

    def setUp(self):
        super().setUp()
        harness.DEFAULTS.clear()  # the settings of other tests; users have varved's own
        self.site = open_site(self)
        self.groups, self.nodes = [], []
        self.bucket_requests, self.senders = [], []  # the last sender is the running one

        # The client for Python takes a token file only from the environment.
        variables = {"VARVE_CLIENT_TOKEN_FILE": self.token_file("app")}
        self.enterContext(unittest.mock.patch.dict(os.environ, variables))

    def prepare_node(self, node):
        """Is called for each node before its first start."""
        self.add_backup_dir(node)

    def start_server(self, settings):
        (node,) = self.nodes = self.site.group("server", 1).nodes
        node.settings = settings | {
            "secret_file": self.site.secret_file,
            "peer_url": node.url,
            "resp_listen": node.settings["resp_listen"],
        }
        self.prepare_node(node)
        node.start()
        self.create_token_file("app", "read,write")

    def start_clusters(self, names, settings):
        """Starts three nodes for each name. Several clusters become the groups of one store."""
        self.groups = [self.site.group(name, 3, **settings) for name in names]
        self.nodes = self.site.nodes
        for node in self.nodes:
            self.prepare_node(node)
        start_groups(self.groups)
        if len(names) > 1:
            varve(self.nodes, "cluster", "shard", *(group.nodes[0].url for group in self.groups))
        self.create_token_file("app", "read,write")

    def create_token(self, name, scopes):
        return varve(self.nodes, "token", "create", name, "--scopes=" + scopes).strip()

    def token_file(self, user):
        return str(self.dir / (user + ".token"))

    def create_token_file(self, user, scopes):
        self.replace_token_file(user, self.create_token(user, scopes))

    def replace_token_file(self, user, token):
        write_private(self.token_file(user) + ".new", token + "\n")
        os.replace(self.token_file(user) + ".new", self.token_file(user))

    def start_continuous_backup(self, *options):
        bucket = self.serve_as_s3(FolderAsS3(self.dir))
        bucket.page_size = 1000
        bucket.hook = lambda method, key: self.bucket_requests.append(method)
        self.use_encryption()
        self.create_token_file("backup", "backup")

        self.backup_options = [*options, *self.key_args, "--token-file", self.token_file("backup")]
        self.start_sender()

    def start_sender(self):
        """Starts `varve backup to` with the URLs of the present nodes."""
        urls = ",".join(node.url for node in self.nodes)
        launcher = self.site.client_launcher
        self.sender = BackupProcess(urls, self.bucket, self.backup_options, self.env, launcher)
        self.sender.start()
        self.senders.append(self.sender)
        self.addCleanup(self.sender.remove)

    def past_and_present_nodes(self):
        return [machine.node for group in self.site.groups for machine in group.machines]

    def logs(self):
        """The logs of all nodes that have ever run, and of the backup."""
        nodes = self.past_and_present_nodes()
        parts = [f"--- {node.machine.name}\n{node.log()}" for node in nodes]
        return "\n".join([*parts, "--- backup", *(sender.log() for sender in self.senders)])

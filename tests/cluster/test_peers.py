"""By which names nodes reach each other, and whose certificates they trust."""

import os
import shutil
import unittest

import pytest

from cluster import LONG_TIMEOUTS, call, open_site, shard, start_groups
from harness import require
from programs import varve_path


class Peers(unittest.TestCase):
    def setUp(self):
        self.site = open_site(self)
        require(self.site.has_names, "no mount namespace can be set up, so nodes have no names")

    def test_a_node_accepts_its_own_name_beside_server_names(self):
        """This also shows that the other tests use names which a server would refuse."""
        node, other = self.site.group("n", **LONG_TIMEOUTS).nodes[:2]
        node.start(wait=False).until(lambda: node.responds_ok("/health/live"))
        for host, status in ((node.machine.host_name, 200), (node.settings["server_names"], 200),
                             (other.machine.host_name, 421)):
            answer = node.request("GET", "/cluster", None, [("Host", host)])
            self.assertEqual(answer.status, status, (host, answer))

    @pytest.mark.races_timer
    def test_the_cas_of_the_system_are_not_trusted(self):
        """Whoever controls a name gets a certificate from a public CA, and must not get a token."""
        certificate, key = self.site.other_certificate
        system = self.site.dir + "/system"
        os.mkdir(system)
        shutil.copy(certificate, system + "/ca-certificates.crt")
        call("openssl", "rehash", system)
        require(os.path.isdir("/etc/ssl/certs"), "the system has no /etc/ssl/certs")
        self.site.mounts.replace("/etc/ssl/certs", system)

        # Only the system's CA vouches for west. A client without a CA file accepts that.
        self.site.tls.load_verify_locations(certificate)
        start_groups([self.site.group("east", 1, **LONG_TIMEOUTS),
                      self.site.group("west", 1, tls_cert_file=certificate, tls_key_file=key,
                                      **LONG_TIMEOUTS)])
        east, west = self.site.nodes
        call(*self.site.launcher, "env", "VARVE_CLIENT_TOKEN=" + self.site.token, varve_path(),
             "--url", west.url, "--timeout=50s", "put", "foo", "far")  # in the slot 12182

        # A refused request waits for its timeout, so east gets a short one.
        shard(east=east, west=west)
        east.stop()
        east.settings["cluster_timeout"] = "2s"
        east.start()

        # Forwarding and the reading of maps have separate clients.
        self.assertEqual(east.request("GET", "/raw/foo").status, 503)
        self.assertIn("certificate", east.wait_for_log_lines("cannot get the map of group west")[0])

        # The same request passes once the operator has named that CA.
        east.stop()
        east.settings["peer_ca_file"] = certificate
        east.start().until(lambda: east.request("GET", "/raw/foo").body == b"far")

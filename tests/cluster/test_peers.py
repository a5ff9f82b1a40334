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

    def make_the_system_trust(self, certificate):
        """Replaces the system's list of CAs, for the programs of the site."""
        folder = self.site.dir + "/system"
        os.mkdir(folder)
        shutil.copy(certificate, folder + "/ca-certificates.crt")
        call("openssl", "rehash", folder)
        require(os.path.isdir("/etc/ssl/certs"), "the system has no /etc/ssl/certs")
        self.site.mounts.replace("/etc/ssl/certs", folder)

    @pytest.mark.races_timer
    def test_a_node_does_not_trust_the_cas_of_the_system_for_its_peers(self):
        """Whoever controls a name gets a certificate from a public CA, and must not get a token."""
        # Only the system's CAs vouch for west. They work: a client without a CA file accepts it.
        certificate, key = self.site.other_certificate
        self.make_the_system_trust(certificate)
        self.site.tls.load_verify_locations(certificate)
        start_groups(
            [
                self.site.group("east", nodes=1, **LONG_TIMEOUTS),
                self.site.group(
                    "west", nodes=1, tls_cert_file=certificate, tls_key_file=key, **LONG_TIMEOUTS
                ),
            ]
        )
        east, west = self.site.nodes
        call(
            *self.site.launcher,
            "env",
            "VARVE_CLIENT_TOKEN=" + self.site.token,
            varve_path(),
            "--url",
            west.url,
            "--timeout=50s",
            "put",
            "foo",
            "far",
        )

        shard(east=east, west=west)  # west gets the upper half of the slots, which has "foo"
        east.stop()
        east.settings["cluster_timeout"] = "2s"  # a request that east refuses waits this long
        east.start()

        # East neither forwards to west nor reads its map. These two have separate HTTP clients.
        self.assertEqual(east.request("GET", "/raw/foo").status, 503)
        self.assertIn("certificate", east.wait_for_log_lines("cannot get the map of group west")[0])

        # The same request passes once the operator has named that CA.
        east.stop()
        east.settings["peer_ca_file"] = certificate
        east.start().until(lambda: east.request("GET", "/raw/foo").body == b"far")

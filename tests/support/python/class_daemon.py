"""Lets the tests of a class share one daemon with settings of its own."""

from harness import Daemon, TlsCase
from tokens import AccessCase, token_lines, use_token_file


class DaemonPerClass:
    """Stands before ProcessCase, AccessCase or TlsCase among the bases of a class. Its tests then
    share one daemon, so none may stop that, or depend on what another one has written."""

    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon(cls.args, cls.env)
        cls.addClassCleanup(cls.daemon.remove)
        if issubclass(cls, AccessCase):
            cls.token_path = use_token_file(cls.daemon, token_lines(cls.tokens))
        if issubclass(cls, TlsCase) and cls.daemon.tls is None:
            cls.daemon.use_tls()
        cls.prepare()
        cls.daemon.start()

    @classmethod
    def prepare(cls):
        """May change the daemon's settings before it starts."""

    def setUp(self):
        self.assertTrue(self.daemon.alive(), self.daemon.log_tail())

"""A client of resp_listen that checks every byte."""

from harness import Case, Daemon, free_port
from http_client import Connection, ProtocolError


class ReplyError(Exception):
    """An error reply."""


class Resp(Connection):
    """Speaks RESP 2, or 3 after HELLO 3."""

    def call(self, *words):
        """Sends one command, and returns its reply. Raises ReplyError for an error."""
        self.send(pack(*words))
        return self.reply()

    def pipeline(self, calls):
        """Sends all commands at once. Returns their replies, with a ReplyError for each error."""
        self.send(b"".join(pack(*call) for call in calls))
        return [self.reply(raises=False) for _ in calls]

    def reply(self, raises=True):
        line = self.read_until(b"\r\n")
        kind, rest = line[:1], line[1:]
        if kind == b"-":
            error = ReplyError(rest.decode())
            if raises:
                raise error
            return error
        if kind == b"+":
            return rest.decode()
        if kind == b":":
            return int(rest)
        if kind == b"_" or (kind in b"$*" and rest == b"-1"):
            return None
        if kind == b"$":
            data = self.read_exactly(int(rest) + 2)
            if data[-2:] != b"\r\n":
                raise ProtocolError("a bulk string ends in %r" % data[-2:])
            return data[:-2]
        if kind in b"*~":
            return [self.reply(raises=False) for _ in range(int(rest))]
        if kind == b"%":
            return {self.reply(): self.reply() for _ in range(int(rest))}
        raise ProtocolError("no reply begins with %r" % line[:100])


def pack(*words):
    """A command as an array of bulk strings."""
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)


class CommandCase(Case):
    """Each class has its own daemon."""

    env = {}

    @classmethod
    def setUpClass(cls):
        cls.resp_port = free_port()
        cls.daemon = Daemon(env={"VARVE_RESP_LISTEN": "127.0.0.1:%d" % cls.resp_port, **cls.env})
        cls.addClassCleanup(cls.daemon.remove)
        cls.daemon.start()

    @classmethod
    def tearDownClass(cls):
        if cls.daemon.alive():
            cls.daemon.stop()

    def setUp(self):
        self.prefix = "t/%s/" % "/".join(self.id().split(".")[-2:])

    def resp(self):
        conn = Resp(self.resp_port, self.daemon.tls)
        self.addCleanup(conn.close)
        return conn

    def send_and_read_all(self, data, piece=None):
        """Returns the complete response to `data`, until the connection closes."""
        with Connection(self.resp_port) as conn:
            conn.send_slowly(data, piece or max(1, len(data)))
            conn.shutdown_write()
            return conn.read_to_end()

"""A client of resp_listen that checks every byte."""

from harness import Connection, ProtocolError


class ReplyError(Exception):
    """An error reply."""


class Resp(Connection):
    """Speaks RESP 2, or 3 after HELLO 3."""

    def call(self, *words):
        self.send(pack(*words))
        return self.reply()

    def pipeline(self, calls):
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

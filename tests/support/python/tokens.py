"""Tokens for tests, and a daemon that demands them."""

import hashlib
import os

from harness import Case, Daemon, ProcessCase

TOKENS = {
    "reader": ("read", "reader-secret-0123456789"),
    "writer": ("write", "writer-secret-0123456789"),
    "both": ("read,write", "both-secret-0123456789"),
    "ops": ("admin", "ops-secret-0123456789"),
    "root": ("read,write,admin", "root-secret-0123456789"),
}
REALM = 'Bearer realm="varve"'


def digest(token):
    """The form in which a token file lists this token."""
    return "sha256:" + hashlib.sha256(token.encode()).hexdigest()


def token_lines(tokens):
    """The text of a token file for {name: (scopes, token)}."""
    return "# name scopes digest\n" + "".join(
        "%s %s %s\n" % (name, scopes, digest(token)) for name, (scopes, token) in tokens.items()
    )


def write_private(path, text, mode=0o600):
    """Writes a file that by default only its owner can read."""
    with open(
        os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8"
    ) as file:
        file.write(text)
    os.chmod(path, mode)


def use_token_file(daemon, text):
    """Gives a daemon that has not started yet a token file with this text. Returns its path."""
    path = os.path.join(daemon.dir, "tokens")
    write_private(path, text)
    daemon.args += ["--token-file", path]
    return path


def bearer_token(token):
    """The header fields that send this token."""
    return [("Authorization", "Bearer " + token)]


def bearer(name):
    """The header fields that send the token with this name in TOKENS."""
    return bearer_token(TOKENS[name][1])


class AccessCase(ProcessCase):
    """The daemon requires tokens."""

    tokens = TOKENS

    def setUp(self):
        self.daemon = Daemon(self.args, self.env)
        self.addCleanup(self.daemon.remove)
        self.token_path = use_token_file(self.daemon, token_lines(self.tokens))
        self.daemon.start()

    def request(self, name, method, target, body=None, headers=()):
        """Sends a request with the token that has this name in TOKENS, or with none."""
        return self.daemon.request(
            method, target, body, [*(bearer(name) if name else ()), *headers]
        )

    def assert_refused(self, answer, status, code, challenge):
        Case.assert_problem(self, answer, status, code)
        self.assertEqual(answer.header("WWW-Authenticate"), challenge)

"""The arguments of `connect`, completed from the environment and checked."""

from __future__ import annotations

import ipaddress
import math
import os
import re
import ssl
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote, urlsplit

from ._models import Duration, to_seconds


class Node:
    """The parts of a server's URL, in ASCII."""

    def __init__(self, url: str, ssl_context: ssl.SSLContext | None) -> None:
        parts = urlsplit(url)
        self.tls = ssl_context if parts.scheme == "https" else None
        self.host = str(parts.hostname).replace("%25", "%").encode("idna").decode()
        self.port = parts.port or (443 if self.tls else 80)
        self.path = quote(parts.path, safe="/%:@!$&'()*+,;=")

        # Certificates and the Host header have neither a final dot nor the zone of an IPv6 address.
        self.name = self.host.partition("%")[0].rstrip(".")
        self.authority = f"[{self.name}]" if ":" in self.name else self.name
        if parts.port:
            self.authority += f":{parts.port}"


class Settings:
    def __init__(
        self,
        urls: str | Sequence[str] | None,
        token: str | None,
        timeout: Duration,
        ssl_context: ssl.SSLContext | None,
        insecure: bool,
        max_connections: int,
    ) -> None:
        self.token_file: Path | None = None  # it may get a new token later
        if token is None and "VARVE_CLIENT_TOKEN_FILE" in os.environ:
            file = Path(os.environ["VARVE_CLIENT_TOKEN_FILE"]).absolute()
            token = read_token(file)
            if file.is_file():  # a pipe has only one token to give
                self.token_file = file
        elif token is None:
            token = os.environ.get("VARVE_CLIENT_TOKEN")
        self.token = None if token is None else _check_token(token)

        if urls is None:
            urls = os.environ.get("VARVE_URL", "http://127.0.0.1:7070")
        if not urls:
            raise ValueError("urls is empty; give at least one server URL")
        urls = urls.split(",") if isinstance(urls, str) else urls
        urls = [_check_url(url, self.token is not None and not insecure) for url in urls]

        # Loading the system's CAs takes some milliseconds, so it is done only when needed.
        ssl_context = ssl_context or _load_given_ca()
        if ssl_context is None and any(url.startswith("https:") for url in urls):
            ssl_context = ssl.create_default_context()
        self.nodes = {url: Node(url, ssl_context) for url in urls}

        self.timeout, self.max_connections = to_seconds(timeout), max_connections
        if not 0 < self.timeout < math.inf or max_connections < 1:
            raise ValueError("timeout and max_connections must be positive numbers")


def read_token(file: Path) -> str:
    """Returns the token in the first line of a file. Raises OSError or ValueError."""
    return _check_token(file.read_text().partition("\n")[0].strip())


def _check_token(token: str) -> str:
    if not re.fullmatch("[!-~]+", token):
        raise ValueError("the token is empty, or contains spaces or non-ASCII characters")
    return token


def _load_given_ca() -> ssl.SSLContext | None:
    if "VARVE_CACERT" not in os.environ:
        return None
    certificates = Path(os.environ["VARVE_CACERT"]).read_text("ascii", errors="ignore")
    if not certificates:  # ssl would fall back to the system's CAs
        raise ValueError("the file in VARVE_CACERT contains no certificate")
    return ssl.create_default_context(cadata=certificates)


def _check_url(url: str, needs_tls: bool) -> str:
    parts = urlsplit(url.strip())
    if parts.username or parts.password or parts.query:
        raise ValueError("a server's URL must not contain a password or a query")
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
        raise ValueError(f"{url!r} does not begin with http:// or https:// and a host")
    if needs_tls and parts.scheme == "http" and not _is_loopback(parts.hostname):
        raise ValueError(f"{url} would receive the token unencrypted; use https, or insecure=True")
    return parts.geturl().rstrip("/")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"

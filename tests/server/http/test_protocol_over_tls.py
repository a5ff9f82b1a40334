"""Framing depends on the position of a request in memory, which must be the same with TLS."""

import pytest

import test_protocol

pytestmark = pytest.mark.concurrent


@pytest.fixture(autouse=True, scope="module")
def tls():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VARVED_TLS", "1")
        yield


class Framing(test_protocol.Framing):
    pass


class Chunks(test_protocol.Chunks):
    pass


class Pipelining(test_protocol.Pipelining):
    pass

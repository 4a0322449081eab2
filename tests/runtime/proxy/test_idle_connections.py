"""Tests that idle connections from trusted proxies are exempt from the client timeouts, shortened here."""

import socket

import pytest

from runtime.proxy import config
from tests.runtime.proxy.test_guards import HTTP, proxy


@pytest.mark.slow
@pytest.mark.haproxy
@pytest.mark.parametrize("trusted", [(), ("127.0.0.0/8",)])
def test_an_idle_connection_stays_open_only_with_trusted_proxies(tmp_path, monkeypatch, trusted):
    section = config._render_section
    short = {"timeout client 60s": "timeout client 1s", "timeout http-keep-alive 60s": "timeout http-keep-alive 1s"}
    monkeypatch.setattr(config, "_render_section", lambda name, lines: section(name, [short.get(x, x) for x in lines]))
    with (
        proxy(tmp_path, [], trusted_proxies=trusted) as address,
        socket.create_connection((address, HTTP), timeout=30) as connection,
    ):
        connection.sendall(b"HEAD / HTTP/1.1\r\nHost: shop.test\r\n\r\n")
        assert connection.recv(65536).startswith(b"HTTP/1.1 404")
        if trusted:
            connection.settimeout(2.5)
            with pytest.raises(TimeoutError):
                connection.recv(1)
        else:
            assert connection.recv(1) == b""

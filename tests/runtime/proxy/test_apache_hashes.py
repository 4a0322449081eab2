"""HAProxy verifies the hashes of Apache as `openssl passwd` makes them."""

from __future__ import annotations

import base64
import hashlib
import socket
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from runtime.proxy.apache_hashes import render_lua_script
from runtime.proxy.haproxy import find_haproxy_binary
from runtime.proxy.htpasswd import parse_users
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
PASSWORDS = ("a", "secret", "sixteen letters!", "p@$$ wörd: with 37 bytes and a colon", "x" * 70)
CONFIG = """
global
  lua-load {folder}/hashes.lua
defaults
  mode http
  timeout client 10s
  timeout server 10s
  timeout connect 10s
frontend login
  bind unix@{folder}/socket
  http-request return status 200 if {{ lua.apache_login(shop:web) -m bool }}
  http-request deny
"""


class Unix(HTTPConnection):
    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=10)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(str(self._path))


def apr1(password: str) -> str:
    made = subprocess.run(
        ["openssl", "passwd", "-apr1", "-stdin"], input=password, capture_output=True, text=True, check=True
    )
    return made.stdout.strip()


def test_basic_auth_accepts_apache_hashes(tmp_path: Path) -> None:
    hashes = {f"user{number}": apr1(password) for number, password in enumerate(PASSWORDS)}
    hashes["o'b \"$x"] = "{SHA}" + base64.b64encode(hashlib.sha1(b"old").digest()).decode()
    users = parse_users("\n".join(f"{name}:{value}" for name, value in hashes.items()).encode())
    (tmp_path / "hashes.lua").write_text(render_lua_script({"shop:web": users, "other": users[:1]}))
    (tmp_path / "haproxy.cfg").write_text(CONFIG.format(folder=tmp_path))
    with subprocess.Popen(
        [find_haproxy_binary(), "-W", "-S", f"{tmp_path}/master", "-f", tmp_path / "haproxy.cfg"]
    ) as haproxy:
        try:

            def status(name: str, password: str) -> int:
                login = base64.b64encode(f"{name}:{password}".encode()).decode()
                with closing(Unix(tmp_path / "socket")) as client:
                    client.request("GET", "/", headers={"Authorization": f"Basic {login}"})
                    return client.getresponse().status

            # HAProxy makes the socket before it listens there.
            wait_until(lambda: status("nobody", "secret"), 60, "HAProxy", errors=(OSError,))
            logins = [*((f"user{number}", password) for number, password in enumerate(PASSWORDS)), ("o'b \"$x", "old")]
            assert [status(*login) for login in logins] == [200] * len(logins)
            assert {status(name, f"{password}x") for name, password in logins} == {403}
            assert status("nobody", "secret") == 403
        finally:
            haproxy.terminate()

"""Tests starting and reloading HAProxy, in the installed version and in Debian's newest."""

import os
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
import trio

from runtime.proxy import config
from runtime.proxy.haproxy import Haproxy, ProxyError, find_haproxy_binary
from tests.lab.engines import why_no_releases
from tests.support.addresses import free_port
from tests.support.debian_programs import link_program

pytestmark = pytest.mark.haproxy


@pytest.fixture(params=["installed", pytest.param("forky", marks=pytest.mark.soak)])
def program(request, tmp_path, monkeypatch):
    if request.param != "installed":
        if reason := why_no_releases():
            pytest.skip(reason)
        link_program(request.param, "haproxy", tmp_path)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return find_haproxy_binary()


@pytest.fixture
async def haproxy(program, tmp_path):
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as folder:
        process = Haproxy(Path(folder), tmp_path / "requests.log")
        yield process
        with trio.CancelScope(shield=True):
            await process.stop(at_once=True)


def write_config(port):
    """Many backends keep the worker busy with its configuration."""
    backends = "".join(f"backend b{number}\n" for number in range(3000))
    timeouts = "timeout client 5s\n timeout server 5s\n timeout connect 5s"
    return f"global\n maxconn 10\ndefaults\n mode http\n {timeouts}\nfrontend f\n bind 127.0.0.1:{port}\n{backends}"


async def test_the_port_is_open_after_a_start_and_after_a_reload(haproxy):
    for _ in ("start", "reload"):
        port = free_port("127.0.0.1")
        await haproxy.use(write_config(port))
        with socket.socket() as client:
            assert client.connect_ex(("127.0.0.1", port)) == 0


async def test_a_failed_start_is_reported(haproxy):
    with (
        socket.create_server(("127.0.0.1", 0)) as other,
        pytest.raises(ProxyError, match="cannot bind"),
    ):
        await haproxy.use(write_config(other.getsockname()[1]))


async def test_a_start_that_times_out_leaves_no_process_holding_the_ports(haproxy, monkeypatch):
    port = free_port("127.0.0.1")

    async def stay_silent(command):
        await trio.sleep(1)
        raise ProxyError("haproxy does not respond")

    monkeypatch.setattr(haproxy, "ask", stay_silent)
    monkeypatch.setattr("runtime.proxy.haproxy._COMMAND_TIMEOUT_S", 1.5)
    monkeypatch.setattr("runtime.proxy.haproxy._START_TIMEOUT_S", 3.0)
    with pytest.raises(ProxyError):
        await haproxy.use(write_config(port))
    assert await haproxy.processes() is None


def test_scripts_are_loaded_without_a_warning(program, tmp_path):
    (tmp_path / "empty.lua").touch()
    lines = ("global", *config._LUA_SETTINGS, f"lua-load-per-thread {tmp_path}/empty.lua")
    (tmp_path / "cfg").write_text("\n".join((*lines, write_config(1))))
    checked = subprocess.run([program, "-c", "-f", tmp_path / "cfg"], capture_output=True, text=True, check=True)
    assert "WARNING" not in checked.stderr


@pytest.mark.parametrize("name", ["haproxy", "sh"])
def test_a_process_that_reuses_the_pid_is_not_the_proxy(tmp_path, name):
    proxy = Haproxy(tmp_path, tmp_path / "requests.log")
    (tmp_path / name).symlink_to("/bin/sh")
    for config_path, is_own in ((proxy.config_path, True), ("/etc/haproxy/haproxy.cfg", False)):
        command = [tmp_path / name, "-c", "echo; read line", "-f", config_path]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            proxy.pid_file.write_text(str(process.pid))
            assert proxy.is_alive() is is_own

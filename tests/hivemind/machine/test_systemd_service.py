"""Tests the systemd unit and the daemon's notifications to systemd."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from hivemind.machine import systemd_service
from hivemind.observability import systemd_notify


def test_the_unit_is_valid_and_names_this_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "a folder/hivemind"
    program.parent.mkdir()
    program.symlink_to(sys.executable)
    monkeypatch.setattr(sys, "argv", [str(program)])
    text = systemd_service.render_unit(Path("/etc/hivemind/100%.yaml"))
    assert f'ExecStart="{program}" daemon --config "/etc/hivemind/100%%.yaml"' in text
    assert "@" not in text.replace("modprobe@br_netfilter.service", "")
    if shutil.which("systemd-analyze"):
        (tmp_path / systemd_service.NAME).write_text(text)
        done = subprocess.run(
            ["systemd-analyze", "verify", "--man=no", tmp_path / systemd_service.NAME], capture_output=True, text=True
        )
        assert (done.returncode, [line for line in done.stderr.splitlines() if systemd_service.NAME in line]) == (0, [])


def test_systemd_learns_that_the_daemon_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        systemd_notify.notify_started("waiting for\n10.0.0.1")
        assert manager.recv(1000) == b"READY=1\nSTATUS=waiting for 10.0.0.1"
        systemd_notify.notify_stopping()
        assert manager.recv(1000).startswith(b"STOPPING=1")


def test_a_daemon_that_does_not_start_reports_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, text in (
        ("systemctl", '[ "$1" != restart ]'),
        ("journalctl", "echo 'hivemind: the join token has expired'"),
    ):
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr(systemd_service, "UNITS", tmp_path)
    monkeypatch.setattr(systemd_service, "_SYSTEMD_RUNTIME_DIR", tmp_path)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    with pytest.raises(systemd_service.ServiceError, match="the daemon does not start: the join token has expired"):
        systemd_service.install(tmp_path / "config.yaml")

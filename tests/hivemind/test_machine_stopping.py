"""Tests the daemon's queries and notifications to systemd when it stops."""

import socket

import pytest

from hivemind.observability import systemd_notify


@pytest.mark.parametrize(
    ("script", "expected"),
    [("echo stopping; exit 1", True), ("echo running", False), ("echo degraded; exit 1", False), (None, False)],
)
async def test_only_the_systemd_state_stopping_counts_as_a_shutdown(tmp_path, monkeypatch, script, expected):
    if script is not None:
        (tmp_path / "systemctl").write_text(f'#!/bin/sh\n[ "$*" = is-system-running ] || exit 2\n{script}\n')
        (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    assert await systemd_notify.is_machine_stopping() is expected
    monkeypatch.delenv("NOTIFY_SOCKET")
    assert not await systemd_notify.is_machine_stopping()


def test_a_handover_extends_the_stop_timeout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("notify")
        systemd_notify.extend_stop_timeout("moving", 150.0)
        assert manager.recv(200).split() == [b"STOPPING=1", b"STATUS=moving", b"EXTEND_TIMEOUT_USEC=150000000"]


@pytest.mark.parametrize(("job", "expected"), [("stop", True), ("restart", False)])
async def test_a_stop_is_distinguished_from_a_restart(tmp_path, monkeypatch, job, expected):
    script = f'#!/bin/sh\n[ "$1" = list-jobs ] && echo "412 hivemind.service {job} running" || echo running\n'
    (tmp_path / "systemctl").write_text(script)
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    assert await systemd_notify.is_stopping_without_restart() is expected

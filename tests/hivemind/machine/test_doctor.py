"""Tests `hivemind doctor` on the local machine, with temporary ports."""

import json
import os
import socket
from pathlib import Path

import pytest

from hivemind.node.host.lockfile import find_daemon_pid, locked
from tests.support import forked
from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, PROGRAM, clean_environment


def run_doctor(folder: Path, **settings: str) -> tuple[int, dict[str, list[dict[str, str]]]]:
    """The exit code, and the findings by their check."""
    environment = clean_environment() | {f"HIVEMIND_{name.upper()}": value for name, value in settings.items()}
    done = forked.run_text([*PROGRAM, "doctor", "-o", "json"], environment | {"HIVEMIND_DATA_DIR": str(folder)})
    found: dict[str, list[dict[str, str]]] = {}
    for finding in json.loads(done.stdout):
        found.setdefault(finding["check"], []).append(finding)
    return done.returncode, found


@pytest.mark.slow
def test_a_taken_port_and_a_missing_engine_are_problems(tmp_path: Path) -> None:
    address, other = free_addresses(2, (API_PORT, PEER_PORT))
    engine = f"unix://{tmp_path}/no-engine.sock"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind((address, PEER_PORT))
        code, found = run_doctor(tmp_path, bind=address, docker_host=engine, join=f"{address},{other}")
    assert code == 1
    (port,), (docker,), (seed,) = found["ports"], found["engine"], found["join"]
    assert port["level"] == docker["level"] == "problem"
    assert port["text"].startswith("7946/udp: address already in use")
    assert f"(pid {os.getpid()})" in port["text"]
    assert "no-engine.sock" in docker["text"]
    assert seed["level"] == "note"
    assert seed["text"] == f"cannot connect to {other}:{PEER_PORT}: Connection refused"
    assert not list(tmp_path.iterdir())


def test_a_running_daemon_is_detected_by_its_lock(tmp_path: Path) -> None:
    assert find_daemon_pid(tmp_path) is None
    with locked(tmp_path):
        assert find_daemon_pid(tmp_path) == os.getpid()
        _, found = run_doctor(tmp_path, runtime="process", bind="127.0.0.1")
        assert "the daemon runs" in found["ports"][0]["text"]
    assert find_daemon_pid(tmp_path) is None

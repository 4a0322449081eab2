"""Tests that the systemd service starts the container engine and never silently falls back to the process engine."""

import os
import re
import shutil

import pytest
from click.testing import CliRunner

from consensus.model.node import NodeFacts
from hivemind.cli.commands.admin.service import install_service
from hivemind.config import load
from hivemind.machine import doctor_findings, systemd_service
from hivemind.node.host import stored_engine
from hivemind.node.host.engine_selection import find_engine
from runtime.engine.docker_api import local_engine
from runtime.engine.errors import EngineUnavailable

DOCKER, PODMAN = "unix:///var/run/docker.sock", "unix:///run/podman/podman.sock"


@pytest.fixture
def installed_programs(monkeypatch):
    """The names of the programs that the machine has. Its engine does not run."""
    names, exists = set(), os.path.exists
    monkeypatch.setattr(shutil, "which", lambda name, **_: name if name in names else None)
    monkeypatch.setattr(os.path, "exists", lambda path: path != local_engine.DOCKER_SOCKET and exists(path))
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    return names


@pytest.mark.parametrize(
    ("installed", "settings", "remembered", "wanted", "warns"),
    [
        ("dockerd", "", None, ["docker.service"], False),
        ("dockerd podman", "", None, ["docker.service"], False),
        ("podman", "", None, ["podman.socket"], False),
        ("podman", f"docker_host: {DOCKER}", None, ["podman.socket"], False),
        ("dockerd podman", "", PODMAN, ["podman.socket"], False),
        ("dockerd", "docker_host: tcp://10.0.0.9:2375", None, [], False),
        ("dockerd", "runtime: process", None, [], False),
        ("", "", None, [], True),
        ("dockerd", "", "", [], True),
        ("dockerd", "runtime: docker", "", ["docker.service"], False),
    ],
)
def test_the_systemd_unit_depends_on_the_engine(
    installed, settings, remembered, wanted, warns, installed_programs, tmp_path, monkeypatch
):
    installed_programs.update(installed.split())
    monkeypatch.setattr(systemd_service, "UNITS", tmp_path)
    monkeypatch.setattr(systemd_service, "_SYSTEMD_RUNTIME_DIR", tmp_path)
    monkeypatch.setattr(systemd_service, "_systemctl", lambda *_: "")
    (tmp_path / "config.yaml").write_text(f"data_dir: {tmp_path}\n{settings}\n")
    if remembered is not None:
        facts = NodeFacts(address="10.0.0.1", api_port=1, peer_port=2, engine="docker" if remembered else "process")
        stored_engine.save(tmp_path, stored_engine.StoredEngine(docker_host=remembered, facts=facts))
    done = CliRunner().invoke(install_service, ["--config", str(tmp_path / "config.yaml")])
    assert done.exit_code == 0, done.output
    units = re.search(r"^Wants=(.*)", (tmp_path / systemd_service.NAME).read_text(), re.MULTILINE)[1].split()
    assert [unit for unit in units if unit.startswith(("docker", "podman"))] == wanted
    assert ("as root on the machine itself" in done.output) == warns


@pytest.mark.parametrize("installed", ["dockerd", "podman", None])
async def test_a_new_service_refuses_to_replace_an_engine_that_is_down(
    installed, installed_programs, tmp_path, monkeypatch
):
    installed_programs.add(installed)
    monkeypatch.setattr(local_engine, "DOCKER_SOCKET", str(tmp_path / "dockerd.sock"))
    monkeypatch.setattr(local_engine, "PODMAN_SOCKET", str(tmp_path / "podman.sock"))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    (tmp_path / "config.yaml").write_text(f"data_dir: {tmp_path}\nreserved_memory: 'off'\nreserved_pids: 'off'\n")
    config = load({}, {}, tmp_path / "config.yaml")
    if installed:
        with pytest.raises(EngineUnavailable, match=rf"{installed}\.sock.*`runtime: process`"):
            await find_engine(config)
    else:
        engine = (await find_engine(config)).engine
        await engine.aclose()
        assert engine.name == "process"


def test_doctor_reports_docker_installed_as_a_snap():
    (finding,) = doctor_findings.evaluate_docker_snap("/var/snap/docker/common/var-lib-docker")
    assert "snap" in finding.text
    assert doctor_findings.evaluate_docker_snap("/var/lib/docker") == []

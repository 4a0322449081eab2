"""Tests the findings that `hivemind doctor` derives from its measurements."""

import pytest

from hivemind.machine import doctor_findings
from hivemind.machine.doctor_findings import FindingSeverity
from runtime.node.disks import DiskSpace


def test_docker_swarm_is_named_as_the_user_of_the_port() -> None:
    wanted = {(7946, "udp"): "peer_port", (4483, "tcp"): "api_port"}
    (finding,) = doctor_findings.evaluate_ports({(7946, "udp"): "address already in use, by dockerd (pid 7)"}, wanted)
    assert (finding.level, "another peer_port" in finding.advice) == (FindingSeverity.PROBLEM, True)
    assert "docker swarm leave" in finding.advice
    assert doctor_findings.evaluate_ports({}, wanted)[0].text == "7946/udp, 4483/tcp are free"


GIB = 1 << 30


@pytest.mark.parametrize(
    ("disk", "level", "text"),
    [
        (DiskSpace(100 * GIB, 50 * GIB), FindingSeverity.OK, "51200 of 102400 MiB free"),
        (DiskSpace(100 * GIB, 6 * GIB), FindingSeverity.NOTE, "6144 of 102400 MiB free"),
        (DiskSpace(100 * GIB, GIB // 4), FindingSeverity.PROBLEM, "256 of 102400 MiB free"),
        (DiskSpace(GIB // 50, GIB // 50), FindingSeverity.PROBLEM, "20 of 20 MiB free"),
        (DiskSpace(100 * GIB, 50 * GIB, 10**6, 10), FindingSeverity.PROBLEM, "10 of 1000000 inodes free"),
    ],
)
def test_low_disk_space_is_reported(disk: DiskSpace, level: FindingSeverity, text: str) -> None:
    finding = doctor_findings.evaluate_free_disk_space("/var/lib/hivemind", disk, "buy another")
    assert (finding.level, finding.text.startswith(f"{text} at /var/lib/hivemind")) == (level, True), finding
    assert bool(finding.advice) == (level is not FindingSeverity.OK)


def test_a_slow_disk_is_reported() -> None:
    levels = [
        [finding.level for finding in doctor_findings.evaluate_fsync_latency("/var", sync_s)]
        for sync_s in (0.001, 0.05, None)
    ]
    assert levels == [[], [FindingSeverity.NOTE], [FindingSeverity.PROBLEM]]


@pytest.mark.parametrize(
    ("synchronised", "ahead_s", "level", "text"),
    [
        (True, {"a": 2.0}, FindingSeverity.OK, "synchronised"),
        (False, {"a": 2.0}, FindingSeverity.NOTE, "not synchronised"),
        (True, {"a": 2.0, "b": -300.0}, FindingSeverity.PROBLEM, "300 s behind the clock of b"),
        (None, {"a": 90.0}, FindingSeverity.PROBLEM, "90 s ahead of the clock of a"),
    ],
)
def test_a_clock_is_compared_with_other_nodes(
    synchronised: bool | None, ahead_s: dict[str, float], level: FindingSeverity, text: str
) -> None:
    finding = doctor_findings.evaluate_clock(synchronised, ahead_s)
    assert (finding.level, text in finding.text) == (level, True)
    assert bool(finding.advice) == (level is not FindingSeverity.OK)


@pytest.mark.parametrize(
    ("name", "version", "level"),
    [
        ("docker", "20.10.24+dfsg1", FindingSeverity.OK),
        ("docker", "19.03.15", FindingSeverity.PROBLEM),
        ("docker", "29.0.1", FindingSeverity.OK),
        ("docker", "dev", FindingSeverity.OK),
        ("podman", "4.3.1", FindingSeverity.OK),
    ],
)
def test_an_old_engine_is_a_problem(name: str, version: str, level: FindingSeverity) -> None:
    assert doctor_findings.evaluate_engine_version(name, version).level is level


@pytest.mark.parametrize(
    ("version", "level", "text"),
    [
        (
            "HAProxy version 2.6.12-1+deb12u4 2026/10/17 - https://haproxy.org/\n",
            FindingSeverity.OK,
            "HAProxy, version 2.6.12",
        ),
        (
            "HA-Proxy version 2.2.9-2+deb11u6 2023/02/13 - https://haproxy.org/\n",
            FindingSeverity.NOTE,
            "HAProxy has version 2.2.9",
        ),
        ("", FindingSeverity.NOTE, "this machine would not serve app domains: haproxy is not installed"),
    ],
)
def test_domains_need_a_recent_haproxy(version: str, level: FindingSeverity, text: str) -> None:
    finding = doctor_findings.evaluate_haproxy(version, "" if version else "haproxy is not installed")
    assert finding.level is level
    assert finding.text.startswith(text)


def test_pipelines_need_git() -> None:
    assert doctor_findings.evaluate_git_installed("/usr/bin/git").level is FindingSeverity.OK
    assert doctor_findings.evaluate_git_installed(None).advice == "`apt install git`"


@pytest.mark.parametrize("setting", ["optional", "off", "required", "auto"])
def test_plain_text_traffic_is_noted_if_other_machines_can_reach_the_port(setting: str) -> None:
    found = doctor_findings.evaluate_api_tls(setting, "0.0.0.0", has_certificate=False)
    assert (found.level is FindingSeverity.NOTE) == ("clear text" in found.text) == (setting in ("optional", "off"))
    assert doctor_findings.evaluate_api_tls(setting, "127.0.0.1", has_certificate=False).level is FindingSeverity.OK
    assert doctor_findings.evaluate_api_tls(setting, "0.0.0.0", has_certificate=True).level is FindingSeverity.OK


def test_a_docker_with_a_low_default_limit_of_open_files_gets_a_note():
    (note,) = doctor_findings.open_files("docker", "29.0.1", has_own_default=False)
    assert (note.level, "default-ulimits" in note.advice) == (FindingSeverity.NOTE, True)
    assert not doctor_findings.open_files("docker", "29.0.1", has_own_default=True)
    for name, version in (("docker", "28.5.2"), ("docker", "dev"), ("podman", "30.0")):
        assert not doctor_findings.open_files(name, version, has_own_default=False)

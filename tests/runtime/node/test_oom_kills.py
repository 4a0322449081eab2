"""Tests detection of node-wide OOM kills. `tests/e2e` has real ones, for the machine's cgroup version."""

import os
import time
from contextlib import closing
from pathlib import Path

import pytest

from runtime.engine.cgroups import Cgroups
from runtime.node.oom_kills import LOOK_BACK_S, OomKill, OomKillDetector

SIZES = "total-vm:530000kB, anon-rss:327680kB, file-rss:0kB, shmem-rss:0kB, UID:0 pgtables:700kB oom_score_adj:0"


def open_detector(folder: Path, *, look_back: bool = False) -> closing[OomKillDetector]:
    (folder / "cgroup.controllers").touch()
    return closing(OomKillDetector(look_back=look_back, cgroups=Cgroups(folder), kernel_log=str(folder / "kmsg")))


def write_log(folder: Path, text: str, *, priority: int = 3, age_s: float = 0) -> None:
    with (folder / "kmsg").open("a") as file:
        file.write(f"{priority},812,{int((time.monotonic() - age_s) * 1e6)},-;{text} {SIZES}\n")


def write_events(folder: Path, oom: int, oom_kill: int = 0) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "memory.events.local").write_text(f"low 0\nhigh 0\nmax 91\noom {oom}\noom_kill {oom_kill}\n")


@pytest.mark.parametrize(
    ("text", "priority", "process"),
    [
        ("Out of memory: Killed process 4242 (postgres)", 3, "postgres"),
        ("Out of memory (oom_kill_allocating_task): Killed process 7 (Web (main))", 3, "Web (main)"),
        ("Memory cgroup out of memory: Killed process 4242 (postgres)", 3, ""),
        ("Out of memory: Killed process 4242 (written by a program)", 11, ""),
    ],
)
def test_the_kernel_log_reports_machine_wide_oom_kills(tmp_path: Path, text: str, priority: int, process: str) -> None:
    write_log(tmp_path, "Out of memory: Killed process 1 (earlier)")
    with open_detector(tmp_path) as kills:
        write_log(tmp_path, text, priority=priority)
        assert [kills.poll(), kills.poll()] == [OomKill(False, process) if process else None, None]


def test_an_oom_kill_of_the_previous_daemon_is_detected_after_a_crash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 9000.0)
    for age_s, expected in ((LOOK_BACK_S + 1, None), (5, OomKill(False, "hivemind"))):
        write_log(tmp_path, "Out of memory: Killed process 1 (hivemind)", age_s=age_s)
        with open_detector(tmp_path, look_back=True) as kills:
            assert kills.poll() == expected


@pytest.mark.parametrize(
    ("group", "expected"),
    [("", OomKill(False)), ("hivemind", OomKill(True)), ("hivemind.slice", OomKill(True)), ("hivemind/web", None)],
)
def test_cgroups_report_oom_kills_at_their_own_limits(tmp_path: Path, group: str, expected: OomKill | None) -> None:
    write_events(tmp_path / group, 3)
    with open_detector(tmp_path) as kills:
        write_events(tmp_path / group, 3, oom_kill=1)
        assert kills.poll() is None
        write_events(tmp_path / group, 4)
        assert [kills.poll(), kills.poll()] == [expected, None]


def test_cgroup_v1_is_watched_before_the_first_container(tmp_path: Path) -> None:
    """Version 1 has no counter, so a later subscription would miss the first kills."""

    class Kernel(Cgroups):
        def create(self, controller, group):
            super().create(controller, group)
            (self.folder(controller, group) / "memory.oom_control").touch()

    (tmp_path / "memory").mkdir()
    with closing(OomKillDetector(look_back=False, cgroups=Kernel(tmp_path), kernel_log=os.devnull)) as kills:
        subscription = (tmp_path / "memory/hivemind/cgroup.event_control").read_text()
        os.eventfd_write(int(subscription.split()[0]), 1)
        assert [kills.poll(), kills.poll()] == [OomKill(True), None]

"""Tests the upgrade watcher on a simulated machine, with good and bad versions and a power cut at each step.

tests/e2e/test_swap.py has it under a real systemd.
"""

import errno
import itertools
import json
import subprocess
import sys
from pathlib import Path

import pytest

from hivemind.installation import trial, watcher
from hivemind.installation.services import MAX_SWAP_DURATION_S, SwapState
from hivemind.installation.watcher import SERVICE, WATCHER, Host, SwapError, Watcher, read_record

FAULTS = {
    "import": "ImportError: broken",
    "start": "the daemon does not start: broken",
    "hang": "did not finish within",
    "join": "did not rejoin its cluster within 180 s",
    "crash": "exited soon after its start",
    "exit": "exited soon after its start",
    "freeze": "hung or lost contact",
}
"""What a new version may fail at, and the reason that is then recorded."""


class PowerCut(BaseException):
    pass


class Machine(Host):
    """Runs the programs `old`, and `new` with the given fault. The power fails before each step in `cuts`."""

    def __init__(self, root, fault="", cuts=()):
        self.folder, self.units = root / "programs", root / "units"
        for folder in (self.units, *(self.folder / name for name in ("older", "old", "new", ".new-9"))):
            folder.mkdir(parents=True)
        (self.folder / "current").symlink_to("old")
        (self.units / SERVICE).write_text("unit of old")
        self.fault, self.cuts, self.steps, self.now_s = fault, set(cuts), 0, 0.0
        self.is_enabled = self.is_watching = False
        self.pid, self.starts, self.broken = 100, [], set()
        self.watcher = Watcher(self.folder, self)
        self.start_daemon()

    @property
    def current(self):
        return (self.folder / "current").readlink().name

    def start_daemon(self):
        self.pid, self.started_s = self.pid + 1, self.now_s
        self.starts.append(self.current)
        self.running = "" if self.current == "new" and self.fault in ("import", "start") else self.current

    def step(self):
        self.steps += 1
        if self.steps in self.cuts:
            raise PowerCut

    def run(self, *command, timeout_s=0.0):
        if command[:2] != ("systemctl", "show"):
            self.step()
        if command in self.broken:
            raise SwapError("no")
        match command:
            case ("hivemind", "admin", "install-service", "--config", "config"):
                self.install_service(timeout_s)
            case ("systemctl", "enable" | "disable" as verb, watcher.WATCHER):
                self.is_enabled = verb == "enable"
            case ("systemctl", "restart", watcher.WATCHER):
                self.is_watching = True
            case ("systemctl", "restart", watcher.SERVICE):
                self.start_daemon()
            case ("systemctl", "show", _, "MainPID", _, watcher.SERVICE):
                return str(self.pid) if self.running else "0"
            case ("systemctl", "show", _, "ActiveState", _, unit):
                return "active" if (self.is_watching if unit == WATCHER else self.running) else "failed"
            case ("journalctl", *_):
                return "\n".join(f"line {number}" for number in range(30))
            case _:
                assert command[0] == "sync" or command == ("systemctl", "daemon-reload")
        return ""

    def install_service(self, timeout_s):
        assert self.current == "new"
        if self.fault == "import":
            raise SwapError(FAULTS["import"], f"Traceback\n{FAULTS['import']}")
        (self.units / SERVICE).write_text("unit of new")
        self.start_daemon()
        if self.fault in ("start", "hang"):
            self.now_s += timeout_s if self.fault == "hang" else 0
            raise SwapError(FAULTS[self.fault])

    def pause(self):
        self.step()
        self.now_s += 9.0
        is_late = self.now_s - self.started_s > watcher.SETTLE_S / 2
        if self.running != "new" or self.fault == "join" or (self.fault == "freeze" and is_late):
            return
        if self.fault == "crash" and is_late:
            self.start_daemon()
        elif self.fault == "exit" and is_late:
            self.running = ""
        else:
            assert trial.is_on_trial(self.folder / "new")
            (self.folder / watcher.HEARTBEAT).write_text(f"{self.pid} {self.now_s}")

    def read_clock(self):
        return self.now_s

    def read_command_line(self, pid):
        return f"{self.folder}/{self.running}/bin/python\0" if self.running and pid == str(self.pid) else ""

    def write(self, path, text, mode=0o644):
        self.step()
        path.write_text(text)

    def link(self, path, target):
        self.step()
        path.unlink()
        path.symlink_to(target)

    def begin(self):
        self.watcher.begin("new", "old", "digest", "hivemind", "config")

    def upgrade(self):
        """Begin a swap, and boot after each power cut. Returns the record."""
        action = self.begin
        while True:
            try:
                action()
                if self.is_watching:
                    self.watcher.watch()
                return read_record(self.folder)
            except PowerCut:
                action = self.boot

    def boot(self):
        self.start_daemon()
        self.is_watching = self.is_enabled

    def describe(self):
        return self.current, self.running, (self.units / SERVICE).read_text(), self.is_enabled


OLD = ("old", "old", "unit of old", False)
NEW = ("new", "new", "unit of new", False)


def test_a_version_that_rejoins_is_kept_along_with_the_previous_one(tmp_path):
    machine = Machine(tmp_path)
    assert machine.upgrade().state == watcher.CONFIRMED
    assert (machine.describe(), machine.starts) == (NEW, ["old", "new"])
    assert machine.now_s >= watcher.SETTLE_S
    assert {path.name for path in machine.folder.iterdir() if path.is_dir()} == {"current", "old", "new"}
    assert not (machine.units / WATCHER).exists()
    assert not trial.is_on_trial(machine.folder / "new")


@pytest.mark.parametrize("fault", FAULTS)
def test_a_failing_version_is_rolled_back_with_its_reason(fault, tmp_path):
    machine = Machine(tmp_path, fault)
    record = machine.upgrade()
    assert (record.state, machine.describe()) == (watcher.ROLLED_BACK, OLD)
    assert FAULTS[fault] in record.reason
    assert (len(record.log), record.log[-1]) == (20, FAULTS[fault] if fault == "import" else "line 29")
    assert (machine.starts == ["old"]) == (fault == "import")
    assert machine.now_s < MAX_SWAP_DURATION_S - 120
    assert machine.watcher.wait() == record


@pytest.mark.parametrize("fault", ["", *FAULTS])
def test_a_power_cut_at_any_step_changes_no_outcome(fault, tmp_path):
    whole = Machine(tmp_path / "whole", fault)
    state = whole.upgrade().state
    outcomes = []
    for cut in range(1, whole.steps + 1):
        machine = Machine(tmp_path / str(cut), fault, [cut])
        record = machine.upgrade()
        assert machine.describe() == (OLD if record is None else whole.describe()), cut
        outcomes.append(record and record.state)
    # A cut before the swap is recorded undoes it.
    assert [key for key, _ in itertools.groupby(outcomes)] == [None, state]


def test_a_version_that_takes_its_machine_down_is_rolled_back(tmp_path):
    machine = Machine(tmp_path)
    machine.pause = lambda: machine.cuts.add(machine.steps + 1) or machine.step()
    assert "interrupted 2 times" in machine.upgrade().reason
    assert machine.describe() == OLD


def test_the_heartbeats_of_another_process_confirm_nothing(tmp_path):
    machine = Machine(tmp_path)
    pause = machine.pause
    machine.pause = lambda: pause() or (machine.folder / watcher.HEARTBEAT).write_text(f"1 {machine.now_s}")
    assert FAULTS["join"] in machine.upgrade().reason


def test_a_previous_version_that_fails_too_is_reported(tmp_path):
    machine = Machine(tmp_path, "start")
    machine.broken.add(("systemctl", "restart", SERVICE))
    assert "the previous version did not start either" in machine.upgrade().reason
    assert machine.current == "old"


def test_a_service_that_is_uninstalled_meanwhile_stays_so(tmp_path):
    machine = Machine(tmp_path, "exit")
    pause = machine.pause
    machine.pause = lambda: pause() or (machine.units / SERVICE).unlink(missing_ok=True)
    assert machine.upgrade().reason == "the service was uninstalled"
    assert (machine.running, list(machine.units.iterdir())) == ("", [])


def test_a_second_upgrade_is_refused_only_while_the_first_is_watched(tmp_path):
    machine = Machine(tmp_path)
    machine.begin()
    with pytest.raises(SwapError, match="another upgrade"):
        machine.begin()
    machine.is_watching = False
    with pytest.raises(SwapError, match="stopped externally"):
        machine.watcher.wait()
    assert machine.upgrade().state == watcher.CONFIRMED


def test_without_a_watcher_nothing_is_upgraded(tmp_path):
    machine = Machine(tmp_path)
    machine.broken.add(("systemctl", "restart", WATCHER))
    with pytest.raises(SwapError):
        machine.begin()
    machine.watcher.watch()
    assert (machine.describe(), machine.starts) == (OLD, ["old"])


def test_a_record_of_a_later_version_is_read_and_a_damaged_one_is_reported(tmp_path):
    machine = Machine(tmp_path)
    record, file = machine.upgrade(), machine.folder / "swap.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "later": 1}))
    assert read_record(machine.folder) == record
    for text in ("", "[]", "{}", "1"):
        file.write_text(text)
        with pytest.raises(SwapError, match=r"swap\.json cannot be read"):
            read_record(machine.folder)


def test_other_nodes_recognize_each_upgrade_state():
    assert set(SwapState) == {watcher.TRYING, watcher.CONFIRMED, watcher.ROLLING_BACK, watcher.ROLLED_BACK}


def test_the_watcher_needs_only_the_standard_library(tmp_path):
    command = [sys.executable, "-I", "-S", "-c", Path(watcher.__file__).read_text()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "not enough values to unpack" in done.stderr


@pytest.mark.parametrize("fault", ["start", "join", "crash"])
def test_a_full_disk_does_not_prevent_a_rollback(fault, tmp_path):
    machine = Machine(tmp_path, fault)
    write = machine.write

    def write_until_full(path, text, mode=0o644):
        if "new" in machine.starts:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(path, text, mode)

    machine.write = write_until_full
    machine.begin()
    for _ in range(3):
        # systemd starts the watcher again until the outcome is recorded.
        with pytest.raises(OSError, match="No space"):
            machine.watcher.watch()
        assert machine.starts[-1] == machine.running == machine.current == "old"
    assert machine.starts.count("old") == 2

    machine.write = write
    machine.watcher.watch()
    assert (read_record(machine.folder).state, machine.describe()) == (watcher.ROLLED_BACK, OLD)

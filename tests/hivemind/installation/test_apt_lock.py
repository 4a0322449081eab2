"""Tests that the installers wait while another process holds an apt lock."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.hivemind.installation.machines import Machine

LIBRARY = Path(__file__).parents[3] / "scripts/lib.sh"
LOCK = "/var/lib/dpkg/lock-frontend. It is held by process 812 (unattended-upgr)"


def make_locked(root: Path, word: str, *, is_released: bool = True) -> Machine:
    """Return a machine on which the calls of apt-get with `word` find a lock, until the script has slept."""
    machine = Machine(root, "Debian 12")
    refusal = f'[ -e "$ROOT/released" ] || {{ echo "E: Could not get lock {LOCK}" >&2; exit 100; }}'
    unlocked = (root / "bin/apt-get").read_text()
    machine.add_program(
        "apt-get", f'case "$*" in *{word}*) {refusal} ;; esac\n[ "$1" != update ] || exit 0\n{unlocked}'
    )
    machine.add_program("sleep", ': >"$ROOT/released"' if is_released else "")
    return machine


def apt_install(machine: Machine, package: str) -> subprocess.CompletedProcess[str]:
    for tool in ("bash", "mktemp", "tail"):
        (machine.root / "bin" / tool).symlink_to(str(shutil.which(tool)))
    command = ["bash", "-euc", '. "$1"; apt_install "$2"', "-", str(LIBRARY), package]
    environment = {"PATH": str(machine.root / "bin"), "ROOT": str(machine.root)}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.parametrize("word", ["update", "haproxy", "btrfs-progs"])
def test_the_install_script_waits_for_the_apt_lock_and_reports_it(tmp_path: Path, word: str) -> None:
    machine = make_locked(tmp_path, word)
    done = machine.run("--found", "--only-packages")
    assert done.returncode == 0, done.stderr
    assert done.stderr.count(f"Waiting up to 600 s for apt's lock {LOCK}") == 1
    assert {"install haproxy", "install btrfs-progs"} <= set(machine.list_changes())


@pytest.mark.slow
def test_a_stuck_lock_does_not_leave_a_node_without_a_storage_pool(tmp_path: Path) -> None:
    machine = make_locked(tmp_path, "btrfs-progs", is_released=False)
    done = machine.run("--found")
    assert done.returncode == 1
    assert "apt is still locked" in done.stderr
    assert "install-service" not in str(machine.list_changes())


@pytest.mark.parametrize("word", ["update", "install"])
def test_the_repository_scripts_wait_for_the_apt_lock(tmp_path: Path, word: str) -> None:
    machine = make_locked(tmp_path, word)
    done = apt_install(machine, "git")
    assert (done.returncode, machine.list_changes()) == (0, ["install git"]), done.stderr
    assert f"for apt's lock {LOCK}" in done.stderr


def test_another_error_is_shown_without_waiting(tmp_path: Path) -> None:
    done = apt_install(make_locked(tmp_path, "git"), "unknown")
    assert done.returncode == 1
    assert "No match for argument: unknown" in done.stderr
    assert not (tmp_path / "released").exists()

"""Tests when the install script hands an upgrade to a watcher, and to which one. Fake watchers record their calls."""

import pytest

from tests.hivemind.installation.machines import Machine, pack_program

pytestmark = pytest.mark.slow

FOLDER = "usr/local/lib/hivemind"
RESTART = "hivemind admin install-service --config /etc/hivemind/config.yaml"
_WATCHER = """
import os, sys
print("watcher {name}", sys.argv[1], *sys.argv[5:], file=open(os.environ["ROOT"] + "/changes", "a"))
if sys.argv[1] == "begin":
    text = open(__file__).read()
    open(sys.argv[2] + "/watcher.py", "w").write(text)
sys.exit(sys.argv[1] == "wait" and os.path.exists(os.environ["ROOT"] + "/rolled-back"))
"""


def write_program_archive(machine, name, *, has_watcher=True):
    files = {"program/hivemind/installation/program.py": f"print('digest-{name}')"}
    if has_watcher:
        files["program/hivemind/installation/watcher.py"] = _WATCHER.format(name=name)
    (machine.root / "program.tar").write_bytes(pack_program(more_files=files))


def make_member(root, *, has_watcher=True):
    """Return a machine whose daemon runs the program `old`, and which is offered `new`."""
    machine = Machine(root, "Debian 12", ["python3"])
    write_program_archive(machine, "old", has_watcher=has_watcher)
    assert machine.run("--found", "--no-engine").returncode == 0
    for path in ("var/lib/hivemind/identity/key", "active/hivemind.service", "changes"):
        machine.write(path, "")
    write_program_archive(machine, "new")
    return machine


@pytest.mark.parametrize(("name", "is_rolled_back"), [("old", False), ("new", True)])
def test_the_previous_versions_watcher_performs_the_upgrade_if_present(name, is_rolled_back, tmp_path):
    machine = make_member(tmp_path, has_watcher=name == "old")
    before = (tmp_path / FOLDER / "current").readlink()
    if is_rolled_back:
        machine.write("rolled-back", "")
    done = machine.run()
    assert (done.returncode, "use --no-rollback" in done.stderr) == (is_rolled_back, is_rolled_back)
    begin = f"watcher {name} begin digest-new /usr/local/bin/hivemind /etc/hivemind/config.yaml"
    assert machine.list_changes() == [begin, f"watcher {name} wait"]
    assert (tmp_path / FOLDER / "current").readlink() == before


def test_the_new_versions_watcher_performs_the_upgrade_if_the_previous_python_is_gone(tmp_path):
    machine = make_member(tmp_path)
    # Like 0.9.0 after a distribution upgrade, whose command runs on a copy of its Python.
    (tmp_path / FOLDER / "current/bin/python").unlink()
    (tmp_path / FOLDER / "current/bin/hivemind").write_text("#!/bin/sh\n")
    assert machine.run().returncode == 0
    assert machine.list_changes()[-1] == "watcher new wait"


@pytest.mark.soak
@pytest.mark.parametrize("case", ["same program", "new cannot report", "daemon is down", "no member"])
def test_without_a_rollback_version_the_daemon_is_only_restarted(case, tmp_path):
    machine = make_member(tmp_path)
    match case:
        case "same program":
            write_program_archive(machine, "old")
        case "new cannot report":
            write_program_archive(machine, "new", has_watcher=False)
        case "daemon is down":
            (tmp_path / "active/hivemind.service").unlink()
        case _:
            (tmp_path / "var/lib/hivemind/identity").rename(tmp_path / "identity")
    assert (machine.run().returncode, machine.list_changes()) == (0, [RESTART])


def test_an_upgrade_in_progress_is_aborted_only_on_request(tmp_path):
    machine = make_member(tmp_path)
    paths = ("active/hivemind-swap.service", "etc/systemd/system/hivemind-swap.service", f"{FOLDER}/swap.json")
    files = [machine.write(path, "") for path in paths]
    for options in ([], ["--uninstall"]):
        assert "in progress" in machine.run(*options).stderr
    assert machine.list_changes() == []
    assert machine.run("--no-rollback").returncode == 0
    assert machine.list_changes() == ["systemctl disable --now hivemind-swap.service", RESTART]
    assert not any(file.exists() for file in files)

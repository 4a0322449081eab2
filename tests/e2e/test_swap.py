"""Tests in-place version upgrades under a real systemd.

The tests share one cluster, which starts on the last release and on Debian 12's Python.
"""

import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from consensus.log.feature_levels import LEVEL
from hivemind.installation.method import FOLDER
from hivemind.installation.services import BEGIN_SWAP, INSTALLATION
from tests.e2e.installed import (
    install,
    make_startup_fault,
    open_cluster,
    pack_checkout,
    pack_release,
    read_daemon_python,
    write_variant,
)
from tests.lab.commands import LabError
from tests.support.released import LAST_LEVEL, LAST_RELEASE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]
_CALL = """
import json, sys, trio
from pathlib import Path
from hivemind.peer.client import call_once
from hivemind.peer.identity import Identity
own = Identity.load(Path("/var/lib/hivemind"))
call = lambda: call_once(own, own.node_id, (sys.argv[1], 7946), sys.argv[2], json.loads(sys.argv[3]), timeout_s=600)
print(json.dumps(trio.run(call)))
"""
_CRASH_AFTER_JOINING = """import threading, time
    def crash():
        while not os.path.exists("/usr/local/lib/hivemind/heartbeat"):
            time.sleep(0.2)
        time.sleep(8)
        print("a late crash", flush=True)
        os._exit(1)
    threading.Thread(target=crash, daemon=True).start()"""


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    return tmp_path_factory.mktemp("programs")


@pytest.fixture(scope="module")
def lab(programs):
    with open_cluster(2, pack_release(programs, LAST_RELEASE)) as lab:
        lab.machine(1).shell("hivemind run --name web --replicas 2 busybox sleep 3600")
        yield lab


def call_daemon_service(machine, service, request=None):
    """Call a service of the machine's daemon, as a node would."""
    command = [f"{FOLDER}/current/bin/python", "-c", _CALL, machine.address, service.name, json.dumps(request)]
    answer = json.loads(machine.shell(shlex.join(command)))
    assert "error" not in answer, answer
    return answer["value"]


def read_state(machine):
    file = machine.root / FOLDER.relative_to("/") / "swap.json"
    return json.loads(file.read_text())["state"] if file.exists() else ""


def read_level(machine):
    token = "Authorization: Bearer $(cat .hivemind/token)"
    return json.loads(machine.shell(f'curl -fsS -H "{token}" http://localhost:4483/api/cluster'))["data"][
        "feature_level"
    ]


def has_heartbeat(machine):
    return (machine.root / FOLDER.relative_to("/") / "heartbeat").exists()


def read_program_and_unit(machine):
    """The program that runs, and its unit."""
    daemon = "cut -d '' -f 1 /proc/$(systemctl show --property MainPID --value hivemind)/cmdline"
    return machine.shell(f"{daemon}; cat /etc/systemd/system/hivemind.service")


def count_replicas(lab):
    return sum(int(machine.shell("pgrep -cx sleep", check=False)) for machine in lab.machines)


def wait_for_end(machine):
    def has_ended():
        return not (machine.root / "etc/systemd/system/hivemind-swap.service").exists()

    wait_until(has_ended, 600, lambda: f"the end of the swap: {machine.shell('journalctl -n 40')}", poll_s=0.5)
    machine.shell("hivemind wait --nodes 2")
    return call_daemon_service(machine, INSTALLATION)


def test_the_script_upgrades_a_release_which_can_be_reinstalled(lab, programs):
    first, new, old = lab.machine(1), pack_checkout(programs), pack_release(programs, LAST_RELEASE)
    for archive, python in ((new, "3.15"), (old, "3.11"), (new, "3.15")):
        assert "runs the new version" in install(first, archive)
        assert read_daemon_python(first) == python
    found = wait_for_end(first)
    assert (found["method"], found["obstacle"], found["swap"]["state"]) == ("script", "", "confirmed")
    assert found["digest"] == found["swap"]["digest"]


def test_the_last_node_rolls_back_to_the_release_after_a_late_crash(lab, programs):
    """Both nodes run the new version for a while. A raised level would shut the release out."""
    first, last = lab.machines
    before = read_program_and_unit(last)
    crashing = write_variant(
        pack_checkout(programs), programs / "crashing.tar", make_startup_fault(last, _CRASH_AFTER_JOINING)
    )
    with pytest.raises(LabError, match=r"(?s)a late crash.*to its previous version: the new daemon exited soon"):
        install(last, crashing)
    last.shell("hivemind wait --nodes 2")
    assert (read_program_and_unit(last), read_level(first), read_level(last)) == (before, LAST_LEVEL, LAST_LEVEL)
    assert read_daemon_python(last) == "3.11"
    # A daemon that crashes announces no restart, so its replica may have moved.
    wait_until(lambda: count_replicas(lab) == 2, 120, "both replicas", poll_s=0.5)


def test_an_upgrade_continues_after_a_power_cut_and_then_the_feature_level_rises(lab, programs):
    first, last = lab.machines
    with ThreadPoolExecutor() as pool:
        script = pool.submit(install, last, pack_checkout(programs), check=False)
        wait_until(lambda: has_heartbeat(last) or script.done(), 600, "the trial", poll_s=0.5)
        assert (read_state(last), read_level(first)) == ("trying", LAST_LEVEL)
        lab.power_off(last)
    lab.power_on(last)
    assert wait_for_end(last)["swap"]["state"] == "confirmed"
    wait_until(lambda: read_level(first) == LEVEL, 60, "the new level", poll_s=0.5)


def test_a_node_starts_after_its_distribution_has_removed_python(lab):
    last = lab.machine(2)
    last.shell("rm -r /usr/bin/python3* /usr/lib/python3* && systemctl restart hivemind")
    last.shell("hivemind wait --nodes 2 && hivemind run --name other --replicas 2 busybox sleep 3601")
    assert last.shell("pgrep -cf 'sleep [3]601$'") != "0"
    assert last.shell("cat /proc/$(systemctl show -P MainPID hivemind)/comm") == "hivemind"
    assert call_daemon_service(last, INSTALLATION)["obstacle"] == ""


def test_a_node_fetches_a_version_that_does_not_start_and_rolls_back(lab, programs):
    """The node needs no Python of its distribution for that."""
    first, last = lab.machines
    broken = write_variant(pack_checkout(programs), programs / "broken.tar", make_startup_fault(last))
    install(first, broken, "--no-rollback")
    source, before, began_s = wait_for_end(first), read_program_and_unit(last), time.monotonic()
    assert source["swap"] is None
    assert (
        call_daemon_service(last, BEGIN_SWAP, {"source": first.name, "digest": source["digest"]})["state"] == "trying"
    )
    swap = wait_for_end(last)["swap"]
    print(f"fetched, failed and back in {time.monotonic() - began_s:.0f} s")
    assert (swap["state"], swap["digest"], read_program_and_unit(last)) == ("rolled_back", source["digest"], before)
    assert "RuntimeError: this version is broken" in swap["log"]

"""Tests `stack recover` on the copies that a machine brings into a cluster that was restored from a state backup."""

import json
import os
import re
import shlex
import time

import pytest

from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def write_now(site, name):
    """Write a file whose modification time follows the simulated clock."""
    time.sleep(120)  # simulated
    site.write(name)
    for process in site.cluster.list_running():
        os.utime(process.volumes["/data"] / name, (time.time(), time.time()))


def restore_state(site, copy_count):
    """Restore a state backup onto the same machine, and return the kept copies that it reports."""
    node, file = site.node, str(site.folder / "state.backup")
    site.run("admin", "backup", file)
    site.lose()
    former = node.data_dir.rename(site.folder / "former")
    site.run("admin", "restore", file, "--data-dir", str(node.data_dir), "--name", node.name, "--key-from", str(former))
    site.starts.clear()
    node.start()
    site.cluster.wait_ready([1])

    def list_copies():
        copies = json.loads(site.run("volume", "kept", "ls", "-n", "shop", "-o", "json"))
        return len(copies) == copy_count and copies

    return wait_until(list_copies, 120, "the former cluster's copies")


@pytest.fixture
def site(simulate, tmp_path):
    site = Site(simulate(nodes=1), tmp_path)
    site.deploy("shop")
    write_now(site, "good")
    site.run("backup", "run")
    return site


def test_a_recovery_does_not_guess_which_copy_was_in_use(site):
    write_now(site, "rejected")
    site.run("backup", "restore", "shop", "--yes")
    copies = restore_state(site, 2)

    said = site.run("stack", "recover", "shop", "--yes", status=1)
    assert not site.starts
    assert all(each["id"] in said for each in copies), said
    in_use = min(copies, key=lambda each: each["files"])
    (command,) = re.findall(r"`hivemind (volume kept restore [^`]*)`", said)
    site.run(*shlex.split(command.replace("ID", in_use["id"])))
    assert wait_until(lambda: site.starts, 120, "the start") == [("shop 1", ["good"])]


def test_a_recovery_uses_the_only_copy(site):
    write_now(site, "later")
    restore_state(site, 1)
    site.run("stack", "recover", "shop", "--yes")
    assert site.starts == [("shop 1", ["good", "later"])]

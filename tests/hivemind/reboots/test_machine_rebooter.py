"""Tests when a daemon may reboot its machine. No test runs a real `systemctl`."""

import os

import pytest

from consensus import commands as c
from consensus.queries.operations.reboots import find_latest_reboot
from hivemind.reboots import machine_rebooter
from runtime.container_access import GatewayError
from tests.hivemind.orchestrator.test_volume_groups import Cluster
from tests.hivemind.reboots.test_stages import advance_reboot, begin_reboot


class OwnNode(dict):
    node_id = "n1"
    serve = dict.__setitem__


def make_handlers(cluster, command=()):
    """Return the handlers by service. The part that runs the command is not started."""
    handlers = OwnNode()
    machine_rebooter.MachineRebooter(cluster.fsm, handlers, daemon="d", command=command, safe_mode=False)
    return handlers


@pytest.mark.parametrize(("is_service", "is_main"), [(True, True), (True, False), (False, True)])
async def test_only_the_main_process_of_the_service_may_reboot(tmp_path, monkeypatch, is_service, is_main):
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {os.getpid() if is_main else 1}\n")
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify") if is_service else "")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    status = await make_handlers(Cluster())[machine_rebooter.MACHINE_STATUS](None)
    assert (status.problem == "") == (is_service and is_main)
    assert status.boot == machine_rebooter.read_boot_id() != ""


async def test_a_reboot_request_is_valid_only_for_its_run_stage_and_boot(monkeypatch):
    cluster = begin_reboot(Cluster())
    handlers, run_id = make_handlers(cluster, ["true"]), find_latest_reboot(cluster.state).id

    async def is_accepted(boot, run_id):
        monkeypatch.setattr(machine_rebooter, "read_boot_id", lambda: boot)
        try:
            await handlers[machine_rebooter.REBOOT](run_id)
        except GatewayError:
            return False
        return True

    assert not await is_accepted("first", run_id)
    advance_reboot(cluster)
    assert not await is_accepted("second", run_id)
    assert not await is_accepted("first", "another")
    assert await is_accepted("first", run_id)
    cluster.accepted(c.CancelReboot())
    assert not await is_accepted("first", run_id)


async def test_the_failure_of_a_command_has_its_output():
    assert await machine_rebooter.run_reboot_command(["true"]) == ""
    assert await machine_rebooter.run_reboot_command(["sh", "-c", "kill $$"]) == ""
    assert (await machine_rebooter.run_reboot_command(["sh", "-c", "echo busy >&2; exit 3"])).endswith(
        "exited with code 3: busy"
    )
    assert "could not be started" in await machine_rebooter.run_reboot_command(["/no/such/program"])

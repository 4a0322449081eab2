"""Tests watching, cancelling, listing and rolling back the deploys of a stack through the CLI."""

import json

import pytest

from hivemind.deploying import watch
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster import test_atomic_stack_deploys
from tests.sim.cluster.test_atomic_stack_deploys import deploy, list_changes, make_server_service
from tests.sim.cluster.test_repeated_deploys import AFTER_MIGRATION, STORY, service

pytestmark = pytest.mark.slow
one_node, stack = test_atomic_stack_deploys.one_node, test_atomic_stack_deploys.stack

SLOW = service("sleep 9999", healthcheck={"test": ["CMD", "told", "ready"], "interval": "1s", "start_period": "1h"})
"""Becomes healthy when the story has `ready`."""


def make_services_with_migration(script, release):
    web = service("sleep 9999", restart="always", environment={"RELEASE": release}, depends_on=AFTER_MIGRATION)
    return {"migrate": service(script), "web": web}


def test_ctrl_c_stops_watching_and_the_suggested_command_resumes(stack, monkeypatch):
    async def interrupt(*_):
        raise KeyboardInterrupt

    deploy(stack, {"web": make_server_service("web")})
    with monkeypatch.context() as patch:
        patch.setattr(watch, "_long_poll_deploy", interrupt)
        text = deploy(stack, {"front": SLOW}, code=ExitCode.INTERRUPTED)
    resume, cancel = text.split("`")[-4::2]
    assert cancel == f"hivemind stack cancel {stack.name} --deploy 2"
    for words in (("ls",), ("info", stack.name)):
        assert "deploy 2 is in progress: waiting for front" in stack.run("stack", *words)
    STORY.append("ready")
    assert f"Deploy 2 of stack {stack.name} succeeded." in stack.run(*resume.split()[1:])
    assert stack.count_running() == {"front": 1}
    assert "deploy 2" not in stack.run("stack", "ls")


def test_the_timeout_only_ends_the_wait_and_cancel_rolls_back(stack):
    deploy(stack, old := {"web": make_server_service("web")})
    stack.write({"front": SLOW})
    text = stack.run("stack", "deploy", "-f", stack.file, "--prune", "--timeout", "5", code=1)
    assert "no progress within --timeout: front: " in text
    assert stack.get(f"/stacks/{stack.name}")["last_deploy"]["status"] == "applying"
    assert "Rolled back stack" in stack.run(*text.split("`")[-2].split()[1:])
    assert list_changes(stack, old) == []
    assert "cancelled by admin" in stack.run("stack", "wait", stack.name, code=1)
    assert "cannot be cancelled" in stack.run("stack", "cancel", stack.name, code=ExitCode.CONFLICT)


def test_progress_renews_the_timeout(stack):
    steps = {f"step{i}": service(f"sleep 8; tell step {i}") for i in range(3)}
    for earlier, later in ("step0", "step1"), ("step1", "step2"):
        steps[later]["depends_on"] = {earlier: AFTER_MIGRATION["migrate"]}
    stack.write({**steps, "web": service("sleep 9999", depends_on={"step2": AFTER_MIGRATION["migrate"]})})
    stack.run("stack", "deploy", "-f", stack.file, "--timeout", "15")
    assert STORY == ["step 0", "step 1", "step 2"]


def test_an_eleven_minute_migration_does_not_time_out(stack):
    deploy(stack, make_services_with_migration("tell first", "1"))
    stack.write(make_services_with_migration("tell second; sleep 660", "2"))
    done = stack.cluster.cli(1, "stack", "deploy", "-f", stack.file, "--timeout", "30m")
    assert (done.returncode, STORY) == (0, ["first", "second"]), done.stderr
    assert stack.get("/apps/web")["env"] == {"RELEASE": "2"}


def test_an_unchanged_migration_that_fails_late_fails_the_deploy(stack):
    services = make_services_with_migration("told ran && sleep 35 && exit 3; tell ran", "1")
    deploy(stack, services)
    assert "exited with code 3" in deploy(stack, services, code=1)
    assert stack.count_running()["web"] == 1


def test_the_watch_survives_an_outage_that_fails_a_single_request(stack, monkeypatch):
    poll, node = watch._long_poll_deploy, stack.cluster.node(1)
    monkeypatch.setattr("hivemind.client._async.retries.OUTAGE_S", 3.0)
    outage = []

    async def poll_through_outage(*arguments):
        if not outage:
            await node.kill_in_loop()
        outage.append(True)
        if len(outage) == 4:
            node.start_in_loop()
        return await poll(*arguments)

    monkeypatch.setattr(watch, "_long_poll_deploy", poll_through_outage)
    assert "waiting: " in deploy(stack, {"web": make_server_service("web")})


def test_detach_applies_everything_at_once_and_warns(stack):
    deploy(stack, {"web": make_server_service("web")})
    stack.write({"front": SLOW})
    assert "with --atomic" in stack.run("stack", "deploy", "-f", stack.file, "--prune", "--detach")
    assert stack.count_running().keys() == {"front"}


def test_the_history_names_what_changed_and_a_rollback_restores_any_deploy(stack):
    first = {"web": make_server_service("web1"), "old": make_server_service("old")}
    deploy(stack, first)
    text = deploy(stack, {"web": make_server_service("web2")})
    assert (f"{stack.name}/web" in text, "\nweb: running (1 of 1)\n" in text) == (False, True), text
    deploy(stack, {"web": make_server_service("web3", is_broken=True)}, code=1)
    assert "deploy 3 failed and was rolled back: web " in stack.run("stack", "info", stack.name)
    stack.run("stack", "rollback", stack.name, "--to", "1")
    assert list_changes(stack, first) == []
    rows = json.loads(stack.run("stack", "history", stack.name, "-o", "json"))
    assert [(row["number"], row["status"], row["current"], row["author"]) for row in rows] == [
        (4, "succeeded", True, "admin"),
        (3, "rolled_back", False, "admin"),
        (2, "succeeded", False, "admin"),
        (1, "succeeded", False, "admin"),
    ]
    table = stack.run("stack", "history", stack.name)
    assert ("rollback to 1" in table, "update web (" in table, "delete old" in table) == (True, True, True), table
    assert stack.run("stack", "history", stack.name, "-q").split() == ["4", "3", "2", "1"]
    assert "has no deploy 9" in stack.run("stack", "rollback", stack.name, "--to", "9", code=ExitCode.NOT_FOUND)
    assert "either COMMIT or --to" in stack.run(
        "stack", "rollback", stack.name, "abc", "--to", "1", code=ExitCode.USAGE
    )


def test_force_recreate_restarts_the_apps_in_the_same_deploy(stack, monkeypatch):
    monkeypatch.setitem(stack.cluster.programs, "localhost/hivemind/holder", lambda process: process.serve())
    deploy(stack, {"vpn": service("sleep 9999"), "web": service("tell web; sleep 9999", network_mode="service:vpn")})
    done = stack.cluster.cli(1, "stack", "deploy", "-f", stack.file, "--force-recreate", "-o", "json")
    assert [each["change"] for each in json.loads(done.stdout)["objects"]] == ["restart"], done.stderr
    assert STORY == ["web", "web"]

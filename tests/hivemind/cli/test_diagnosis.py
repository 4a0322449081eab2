"""Tests the CLI's diagnostics for an app that does not start."""

from typing import Any

import pytest

from consensus.model.failure_advice import suggest_fix_after_rollback, suggest_next_step
from consensus.model.task import TaskState, TaskStatus
from hivemind.progress.diagnosis import list_failing_app_notes
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


@pytest.mark.parametrize(
    ("reason", "command"),
    [
        ("cannot pull nginx:1: not found", "hivemind registry login"),
        ("cannot pull mine:1: not found", "hivemind image push IMAGE"),
        ("no node fits: 3 nodes lack memory (need 900 GiB)", "hivemind node ls"),
        ("exited with code 3", "hivemind logs web"),
        ("the health check fails: GET /healthz: status 404", "--health-http"),
        ("something else", "hivemind app info web"),
    ],
)
def test_each_failure_reason_suggests_a_next_step(reason: str, command: str) -> None:
    assert command in suggest_next_step("web", reason)


def test_a_rollback_repeats_the_advice_to_push_an_image() -> None:
    step = "run `hivemind image push mine:1 -n shop` on the machine that has it"
    reason = f"image mine:1 is not on this node, and its pull_policy is never; {step}"
    assert suggest_fix_after_rollback(reason) == f"correct the image's name, or {step}, then deploy again"


def test_a_list_shows_each_apps_problem_once() -> None:
    def container(app: str, status: str, health: str, message: str) -> dict[str, Any]:
        return {"app": app, "status": status, "health": {"status": health}, "message": message}

    rows = [
        container("web", "failed", "failed", "exited with code 3"),
        container("web", "failed", "failed", "exited with code 3"),
        container("db", "running", "healthy", "restarted after 2 failures"),
        container("big", "pending", "unknown", "no node fits: no node has the label a=b"),
        container("done", "completed", "unknown", "exited with code 0"),
    ]
    assert [note.partition(";")[0] for note in list_failing_app_notes(rows)] == [
        "web: exited with code 3",
        "big: no node fits: no node has the label a=b",
    ]


@pytest.mark.parametrize(
    ("status", "health", "message"),
    [
        ("preparing", "unknown", "pulling nginx:1: 40 % of 89 MiB"),
        ("running", "starting", "nothing listens on 80 in web-1 yet; waiting up to 60 s"),
        ("running", "starting", "its health check has not passed yet: exit code 1"),
    ],
)
def test_a_list_advises_no_repair_during_a_first_start(status: str, health: str, message: str) -> None:
    row = {"app": "web", "status": status, "health": {"status": health}, "message": message, "restart_count": 0}
    assert list(list_failing_app_notes([row])) == [f"web: {message}"]
    [note] = list_failing_app_notes([row | {"restart_count": 2}])
    assert note.startswith(f"web: {message}; ")


async def test_info_shows_the_last_output_and_only_what_is_set(world: Any, hivemind: Hivemind) -> None:
    (task_id,) = await world.deploy("web", replicas=1)
    await world.report(task_id, TaskStatus(state=TaskState.FAILED, message="exited with code 3", exit_code=3))
    done = await hivemind("app", "info", "web")
    assert done.exit_code == 0, done.output
    assert "exited with code 3" in done.output
    assert "Next: `hivemind logs web`" in done.output
    assert "node_affinity" not in done.output
    assert "node_affinity" in (await hivemind("app", "info", "web", "-o", "json")).output
    await world.report(task_id, TaskStatus(state=TaskState.FAILED, message="the engine has no such program"))
    shown = (await hivemind("app", "info", "web")).output
    assert "no such program" in shown
    assert "hivemind app info" not in shown, "it names itself as the next command"

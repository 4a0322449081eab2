"""Tests detection of containers that Docker lists as running although their process has exited."""

import os

import pytest

from runtime.engine.docker import missed_exits
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.missed_exits import EXIT_CODE_LOST
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineUnavailable
from tests.runtime.engine.docker.test_restarted_engine import BEFORE, EXITED, make_json_responses
from tests.runtime.engine.docker_api.test_connection import fake, make_response

__all__ = ["fake"]
NO_PID = 2**22 + 1
"""Above the kernel's highest pid."""
DONE = make_response(b"204 No Content", b"")
(NO_TASK,) = make_json_responses(
    {"message": "no running task found: task c1 not found: not found"}, status=b"404 Not Found"
)
(NOT_RUNNING,) = make_json_responses({"message": "container c1 is not running"}, status=b"409 Conflict")
NO_CONTAINERD, NO_PS = make_json_responses(
    {"message": 'dial unix /run/containerd/containerd.sock: connect: connection refused": unavailable'},
    {"message": 'ps: exec: "ps": executable file not found in $PATH'},
    status=b"500 Internal Server Error",
)
EMPTY, ONE_PROCESS = make_json_responses({"Processes": None}, {"Processes": [["root", "1"]]})


def make_inspect_response(status: str = "running", pid: int = NO_PID) -> bytes:
    return make_json_responses({**EXITED, "State": {"Status": status, "Pid": pid, "StartedAt": BEFORE}})[0]


def list_actions(fake) -> list[str]:
    return [each.partition("?")[0].rpartition("/")[2] for each in fake.requests]


@pytest.fixture
def engine(fake):
    return DockerEngine(Docker(fake.url))


@pytest.mark.parametrize(
    "document", [make_inspect_response(pid=os.getpid()), make_inspect_response("paused")], ids=["alive", "paused"]
)
async def test_a_live_or_paused_container_needs_no_engine_request(engine, fake, document):
    fake.answers = [document]
    assert not (await engine.inspect("c1")).error
    assert list_actions(fake) == ["json"]


@pytest.mark.parametrize("top", [ONE_PROCESS, NO_PS], ids=["listed", "without-ps"])
async def test_a_container_in_another_pid_namespace_is_inspected_once_and_never_signalled(engine, fake, top):
    fake.answers = [make_inspect_response(), top, make_inspect_response()]
    states = [await engine.inspect("c1"), await engine.inspect("c1")]
    assert [(each.status, engine.has_container_ended(each)) for each in states] == [("running", False)] * 2
    assert list_actions(fake) == ["json", "top", "json"]


@pytest.mark.parametrize("tops", [[EMPTY], [NOT_RUNNING], [NO_TASK, NOT_RUNNING]], ids=["before", "after", "during"])
async def test_an_exit_that_docker_is_about_to_report_is_left_to_docker(engine, fake, tops):
    fake.answers = [make_inspect_response(), *tops]
    assert (await engine.inspect("c1")).status == "running"
    assert list_actions(fake) == ["json", *["top"] * len(tops)]


async def test_an_overdue_exit_is_signalled_once_and_keeps_its_exit_code(engine, fake, monkeypatch):
    monkeypatch.setattr(missed_exits, "OVERDUE_S", 0.0)
    fake.answers = [
        make_inspect_response(),
        EMPTY,
        DONE,
        make_inspect_response(),
        EMPTY,
        make_inspect_response("exited", 0),
    ]
    states = [await engine.inspect("c1") for _ in range(3)]
    assert [(each.status, each.exit_code) for each in states] == [("running", None), ("running", None), ("exited", 0)]
    assert list_actions(fake) == ["json", "top", "kill", "json", "top", "json"]


async def test_a_lost_exit_is_not_a_success_and_the_next_start_waits_for_docker(engine, fake):
    fake.answers = [make_inspect_response(), NO_TASK, NO_TASK, DONE, make_inspect_response("exited", 0)]
    for _ in range(2):
        state = await engine.inspect("c1")
        assert (state.status, state.exit_code, state.error) == ("exited", None, EXIT_CODE_LOST)
    fake.answers = [*make_json_responses({"StatusCode": 0}), DONE]
    await engine.start("c1")
    assert list_actions(fake) == ["json", "top", "top", "kill", "json", "wait", "start"]


async def test_pings_fail_until_containerd_is_back(engine, fake):
    (pong,) = make_json_responses("OK")
    fake.answers = [make_inspect_response(), NO_CONTAINERD, pong, NO_CONTAINERD, pong, NO_TASK, pong]
    with pytest.raises(EngineUnavailable):
        await engine.inspect("c1")
    with pytest.raises(EngineUnavailable, match="containerd"):
        await engine.ping()
    await engine.ping()
    await engine.ping()
    assert list_actions(fake) == ["json", "top", "_ping", "top", "_ping", "top", "_ping"]

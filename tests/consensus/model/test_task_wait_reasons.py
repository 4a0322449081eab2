"""Tests the reasons why a task cannot start yet, and the messages that stored them before feature level 3."""

import msgspec
import pytest
from msgspec.structs import replace

from consensus.model.legacy_messages import parse_wait_reason
from consensus.model.task import Task, TaskStatus
from consensus.model.task_wait_reasons import AwaitedApp, AwaitsApps, AwaitsRoom, AwaitsWriter, Wait, format_wait_reason

RELEASED_MESSAGES: list[tuple[Wait, str]] = [
    (
        AwaitsApps((AwaitedApp("db"), AwaitedApp("api", 1, 2, "healthy"))),
        "waits for db, which does not exist; api (1 of 2 healthy)",
    ),
    (AwaitsRoom("n1"), "waits for room on n1, where less important replicas stop"),
    (AwaitsWriter("pg.1.a", "data"), "waits for the end of pg.1.a, which writes to volume data"),
    (AwaitsWriter("pg.1.a"), "waits for the end of pg.1.a, which writes to the same volume"),
]
"""Each reason with the message that nodes of released versions write and parse."""
PENDING = Task(id="web.1.b", app="web", slot=1, revision=1, generation=1, created_at_s=1.0)
NO_ROOM = "no node has 2 free cores"


@pytest.mark.parametrize(("wait", "message"), RELEASED_MESSAGES)
def test_messages_equal_those_of_released_versions(wait: Wait, message: str) -> None:
    assert format_wait_reason(wait) == message


@pytest.mark.parametrize(("wait", "message"), RELEASED_MESSAGES)
def test_a_waiting_task_is_not_reported_as_unschedulable(wait: Wait, message: str) -> None:
    stored = replace(PENDING, placement_message=message)
    assert not stored.is_unschedulable
    assert type(stored.wait) is type(wait)
    typed = msgspec.msgpack.decode(msgspec.msgpack.encode(replace(stored, waits_for=wait)), type=Task)
    assert (typed.wait, typed.is_unschedulable) == (wait, False)


def test_other_messages_mean_that_the_task_is_unschedulable() -> None:
    assert parse_wait_reason(NO_ROOM) is None
    assert replace(PENDING, placement_message=NO_ROOM).is_unschedulable
    assert not PENDING.is_unschedulable
    assert not replace(PENDING, placement_message=NO_ROOM, node_id="n1").is_unschedulable


@pytest.mark.parametrize("waits_for", [AwaitsWriter("pg.1.a"), None])
def test_the_reason_of_a_placed_task_comes_from_its_status(waits_for: AwaitsWriter | None) -> None:
    status = TaskStatus(message="waits for the end of pg.1.a, which writes to the same volume")
    assert replace(PENDING, node_id="n1", status=status, waits_for=waits_for).wait == AwaitsWriter("pg.1.a")


def test_tasks_without_the_new_field_are_encoded_as_before() -> None:
    assert "waits_for" not in msgspec.to_builtins(PENDING)

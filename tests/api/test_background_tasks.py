"""Tests that a failing background task stops neither the API nor other background tasks."""

import trio
import trio.testing
from msgspec.structs import replace

from api.auth.audit_journal import AuditJournal
from api.dispatch.background import BackgroundTasks


async def test_an_unstorable_audit_record_does_not_drop_the_others(world):
    errors = []
    journal = AuditJournal(replace(world.deps, contain=lambda unit, error: errors.append(type(error))))
    for target in ("first", "lone surrogate \ud800", "last"):
        journal.add_record(user_id="u1", address="127.0.0.1", action="probe", target=target, outcome="refused")
    await journal.flush()
    stored = [record.target for _, record in sorted(world.fsm.state.audit.items()) if record.action == "probe"]
    assert (stored, errors) == (["first", "last"], [ValueError])


async def test_a_failing_background_task_does_not_cancel_the_others(nursery):
    errors, go, done = [], trio.Event(), trio.Event()
    background = BackgroundTasks(lambda unit, error: errors.append(unit))
    nursery.start_soon(background.run)
    await trio.testing.wait_all_tasks_blocked()

    async def fail():
        go.set()
        await trio.lowlevel.checkpoint()
        raise KeyError

    async def work():
        await go.wait()
        await trio.testing.wait_all_tasks_blocked()
        done.set()

    background.start("release good", work)
    background.start("release bad", fail)
    await done.wait()
    assert errors == ["release bad"]

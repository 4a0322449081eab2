"""Tests error isolation, restarts and failure reporting of supervised components."""

from itertools import pairwise

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from runtime.supervision.error_boundary import (
    PersistentErrorBoundary,
    catch_and_report,
    collect_skipping_failures,
    describe_error_location,
    leave_out_failing,
)
from runtime.supervision.failures import QUIET_S, FailureTracker
from runtime.supervision.restarts import LAST_PAUSE_S, run_with_restarts
from runtime.supervision.supervisor import Component, Supervisor
from tests.support.contained import record_failures


def list_units(failures):
    return {part: [each.unit for each in units] for part, units in failures.list_current().items()}


def test_an_error_outside_of_a_component_is_raised():
    with pytest.raises(KeyError), catch_and_report("app web"):
        raise KeyError


def test_partial_output_of_a_failing_unit_is_discarded():
    def make(name):
        yield name
        yield 1 // int(name)

    with record_failures() as errors:
        assert collect_skipping_failures("app", ["1", "0"], make) == ["1", 1]
    assert list(errors) == ["app 0"]


@pytest.mark.slow
@given(st.dictionaries(st.text("abc", min_size=1), st.booleans()))
def test_exactly_the_failing_names_are_omitted(is_bad):
    def work(names):
        if any(is_bad[name] for name in names):
            raise ValueError
        return list(names)

    with record_failures() as errors:
        assert leave_out_failing("app", is_bad, work) == [name for name, bad in is_bad.items() if not bad]
    assert errors.keys() == {f"app {name}" for name, bad in is_bad.items() if bad}


def test_an_error_that_occurs_without_any_unit_is_not_attributed_to_one():
    with record_failures() as errors, pytest.raises(ZeroDivisionError):
        leave_out_failing("app", ["a", "b"], lambda names: 1 / 0)
    assert not errors


def test_an_error_description_has_its_source_location_but_not_its_message():
    with record_failures() as errors:
        collect_skipping_failures("app", ["hunter2"], lambda name: [int(name)])
    assert describe_error_location(ExceptionGroup("", [errors["app hunter2"]])).startswith(
        "ValueError in error_boundary.py:"
    )


async def test_a_component_that_keeps_failing_stays_visible_and_backs_off(nursery, autojump_clock):
    failures, starts = FailureTracker(), []

    async def run():
        starts.append(trio.current_time())
        await trio.lowlevel.checkpoint()
        if len(starts) <= 12:
            raise KeyError
        await trio.sleep_forever()

    with capture_logs() as logs:
        await Supervisor(nursery, failures).start([Component("proxy", run)])
        await trio.sleep(0.1)
        while len(starts) <= 12:
            assert list_units(failures) == {"proxy": [""]}
            await trio.sleep(1)
        await trio.sleep(QUIET_S)
        assert list_units(failures) == {}
    pauses = [later - earlier for earlier, later in pairwise(starts)]
    assert pauses == sorted(pauses)
    assert (pauses[0], pauses[-1], failures.counts["proxy"]) == (0.5, LAST_PAUSE_S, 12)
    assert 1 < sum(isinstance(line.get("exc_info"), KeyError) for line in logs) < 12


async def test_a_component_that_fails_before_starting_does_not_block_the_next(nursery, autojump_clock):
    order = []

    async def slow(*, task_status):
        await trio.sleep(5)
        order.append("slow")
        task_status.started()

    async def broken(*, task_status):
        await trio.lowlevel.checkpoint()
        raise KeyError

    async def last():
        order.append("last")
        await trio.lowlevel.checkpoint()

    await Supervisor(nursery, FailureTracker()).start(
        [Component("slow", slow), Component("broken", broken), Component("last", last)]
    )
    assert order == ["slow", "last"]


async def test_a_change_handler_error_is_shown_until_the_handler_succeeds(nursery, autojump_clock):
    failures, units, mended = FailureTracker(), PersistentErrorBoundary("service"), trio.Event()

    def update(divisor):
        with units.guard("web"):
            return 1 / divisor

    async def run():
        await trio.to_thread.run_sync(update, 0)
        await mended.wait()
        update(1)

    await Supervisor(nursery, failures).start([Component("ports", run)])
    while not failures.list_current():
        await failures.wait_changed()
    await trio.sleep(10 * QUIET_S)
    assert (list_units(failures), units.failed) == ({"ports": ["service web"]}, {"web"})
    mended.set()
    await trio.testing.wait_all_tasks_blocked()
    assert (list_units(failures), units.failed) == ({}, set())


async def test_a_unit_whose_object_is_deleted_no_longer_fails(autojump_clock):
    async def send():
        await trio.lowlevel.checkpoint()
        raise KeyError

    with record_failures() as errors:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_with_restarts, "receiver ops", send)
            await trio.sleep(10)
            assert list(errors) == ["receiver ops"]
            nursery.cancel_scope.cancel()
    assert not errors

"""Run a metrics, log or trace export with the cluster's settings, and restart it when they change."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from consensus.model.trusted_ca_settings import TRUSTED_CA
from consensus.replica.state_machine import StateMachine
from runtime.supervision.restarts import run_with_restarts


async def run_with_current_settings[S](
    fsm: StateMachine, read: Callable[[], S], act: Callable[[S], Awaitable[None]]
) -> None:
    """Run `act` with the settings that `read` returns. When they change, cancel it and run it again.

    After an error, `act` is restarted with a delay. A settings change restarts it immediately.
    """
    while True:
        settings = read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_with_restarts, "its settings", partial(act, settings))
            await _wait_for_settings_change(fsm, read, settings)
            nursery.cancel_scope.cancel()


async def run_export_unless_suspended[S](
    fsm: StateMachine, read: Callable[[], S], explain_stop: Callable[[], str], act: Callable[[S], Awaitable[None]]
) -> None:
    """Run `act` with the settings that `read` returns, and restart it when they change.

    The export is suspended while `explain_stop` returns a non-empty reason.
    """

    async def act_unless_stopped(seen: tuple[S, bool, object]) -> None:
        if not seen[1]:
            await act(seen[0])

    # Also restart when the trusted CAs change, because a target keeps its TLS context.
    await run_with_current_settings(
        fsm, lambda: (read(), bool(explain_stop()), fsm.state.settings.get(TRUSTED_CA)), act_unless_stopped
    )


async def _wait_for_settings_change[S](fsm: StateMachine, read: Callable[[], S], settings: S) -> None:
    """Wait until `read` returns something other than `settings`."""
    while read() == settings:
        # Watch alerts too: one is raised when an export is suspended because of its owner, and resolved when it
        # resumes.
        await fsm.wait_for_change(settings=fsm.state.settings, ownerships=fsm.state.ownerships, alerts=fsm.state.alerts)

"""Runs an export as the cluster's settings say, and again when they change."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

import trio

from consensus.model.tls_settings import TRUSTED_CA
from consensus.replica.state_machine import StateMachine
from runtime.supervision.restarts import keep_running

S = TypeVar("S")


async def follow_settings(fsm: StateMachine, read: Callable[[], S], act: Callable[[S], Awaitable[None]]) -> None:
    """Call `act` with the settings that `read` returns. When they change, cancel it and call it again.

    After an error, `act` is called again with a pause; new settings are followed at once.
    """
    while True:
        settings = read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, "its settings", partial(act, settings))
            await _changed(fsm, read, settings)
            nursery.cancel_scope.cancel()


async def follow_export(
    fsm: StateMachine, read: Callable[[], S], explain_stop: Callable[[], str], act: Callable[[S], Awaitable[None]]
) -> None:
    """As `follow_settings`, but with a pause while `explain_stop` gives a reason."""

    async def act_unless_stopped(seen: tuple[S, bool, object]) -> None:
        if not seen[1]:
            await act(seen[0])

    # A target keeps its TLS context, so it must also be made again for other authorities.
    await follow_settings(
        fsm, lambda: (read(), bool(explain_stop()), fsm.state.settings.get(TRUSTED_CA)), act_unless_stopped
    )


async def _changed(fsm: StateMachine, read: Callable[[], S], settings: S) -> None:
    """Returns when `read` returns something else than `settings`."""
    while read() == settings:
        # An alert comes and goes when an export stops for its owner, and goes on.
        await fsm.wait_for_change(settings=fsm.state.settings, ownerships=fsm.state.ownerships, alerts=fsm.state.alerts)

"""Tests the limit of the wait for a frozen container. `test_frozen_containers.py` uses a real engine."""

from typing import Any

import pytest
import trio

from runtime.engine.docker.errors import RUNNING_ERRORS, translate_docker_errors
from runtime.engine.docker.exec_start import MAX_THAW_WAIT_S, start_when_thawed
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.errors import EngineBusy
from tests.runtime.engine.docker.test_exec_kill import Command


class RefusedCommand(Command):
    async def peek_out(self) -> Message:
        return Message(1, b"OCI runtime exec failed: exec failed: cannot exec in a paused container: unknown\r\n")


async def test_the_wait_for_a_freeze_is_limited(autojump_clock: trio.testing.MockClock) -> None:
    async def create() -> Any:
        return RefusedCommand([{"Running": False}, {"Running": True, "Pid": 0}, {"Running": False, "ExitCode": 126}])

    began_s = trio.current_time()
    with pytest.raises(EngineBusy, match="still frozen"), translate_docker_errors(RUNNING_ERRORS):
        async with start_when_thawed(create):
            pass
    assert MAX_THAW_WAIT_S <= trio.current_time() - began_s < MAX_THAW_WAIT_S + 1

"""Tests that Ctrl-C ends a command at any line of code."""

import itertools
import re
import signal
import sys
from pathlib import Path

import pytest
import trio

import hivemind
from hivemind.system.interruptible import run_interruptible


class CtrlCInjector:
    """Presses Ctrl-C after `lines` lines of trio have run within it."""

    def __init__(self, lines):
        self._left = lines
        self.place = None

    def __enter__(self):
        self._before = sys.gettrace()
        sys.settrace(self._trace)

    def __exit__(self, *_):
        sys.settrace(self._before)

    def _trace(self, frame, event, _):
        if event == "line" and self.place is None and frame.f_code.co_filename.startswith(trio.__path__[0]):
            self._left -= 1
            if self._left < 0:
                self.place = f"{frame.f_code.co_name}:{frame.f_lineno}"
                signal.getsignal(signal.SIGINT)(signal.SIGINT, frame)
        return self._trace


@pytest.fixture(autouse=True)
def _default_handler():
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


async def sleep_forever(task_status=trio.TASK_STATUS_IGNORED):
    sys.settrace(None)  # The task runs, so its start is over.
    task_status.started()
    await trio.sleep_forever()


async def start_soon(nursery):
    nursery.start_soon(sleep_forever)


async def start_task(nursery):
    await nursery.start(sleep_forever)


@pytest.mark.parametrize("begin", [start_soon, start_task])
def test_ctrl_c_while_a_task_starts_ends_the_command(begin):
    """A nursery that waits for a half-started task cannot be cancelled, so the fault shows as a timeout."""

    async def work(finger):
        async with trio.open_nursery() as nursery:
            with finger:
                await begin(nursery)
            if finger.place is None:
                raise KeyboardInterrupt

    for lines in itertools.count():
        finger = CtrlCInjector(lines)
        with pytest.raises(BaseExceptionGroup) as raised:
            run_interruptible(work, finger)
        assert raised.value.split(KeyboardInterrupt)[1] is None, finger.place
        if finger.place is None:
            break
    assert lines > 20


def test_without_prompts_ctrl_c_only_cancels_a_spawned_task():
    errors = []

    async def serve_connection():
        try:
            signal.raise_signal(signal.SIGINT)
            await trio.sleep_forever()
        except BaseException as error:
            errors.append(type(error))
            raise

    async def work():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_connection)

    with pytest.RaisesGroup(KeyboardInterrupt):
        run_interruptible(work, can_prompt=False)
    assert errors == [trio.Cancelled]


def test_commands_start_trio_in_one_place():
    root = Path(hivemind.__file__).parent
    starting = {
        str(file.relative_to(root)) for file in root.rglob("*.py") if re.search(r"\btrio\.run\(", file.read_text())
    }
    # The daemon takes its signals as events.
    assert starting == {"system/interruptible.py", "node/process.py"}

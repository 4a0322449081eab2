"""Makes SIGTERM end a pytest run like Ctrl-C: it interrupts the current test, and all fixtures clean up."""

import os
import signal
from types import FrameType

import psutil
import pytest


class OrderlyEnd:
    """A pytest plugin for the main process and for each xdist worker."""

    def __init__(self) -> None:
        self._terminated = False

    def pytest_configure(self, config: pytest.Config) -> None:
        # Shells start background processes with SIGINT ignored.
        if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, self._interrupt)

    def _interrupt(self, number: int, frame: FrameType | None) -> None:
        """Handle only the first SIGTERM: workers may get one from `timeout` and another one from the main process."""
        if not self._terminated:
            self._terminated = True
            # Trio and pytest-trio handle SIGINT at a safe point of the test.
            signal.raise_signal(signal.SIGINT)

    def pytest_runtest_logfinish(self) -> None:
        """Trio can wrap the interrupt into a group of exceptions, which fails the test, and pytest would go on."""
        if self._terminated:
            raise KeyboardInterrupt

    def pytest_keyboard_interrupt(self) -> None:
        """Called before the fixtures clean up."""
        if self._terminated:
            # execnet sends another SIGINT to a worker that ends slowly.
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            _terminate_workers()


def _terminate_workers() -> None:
    """Send SIGTERM to the xdist workers, which would otherwise notice the end only after 5 s. Daemons are excluded."""
    for child in psutil.Process().children():
        try:
            if os.getpgid(child.pid) == os.getpgrp():
                child.terminate()
        except ProcessLookupError, psutil.NoSuchProcess:
            continue

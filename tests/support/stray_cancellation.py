"""Fails a test that ends by a `trio.Cancelled` which nothing around the test has asked for.

pytest-trio cancels the test's nursery when the test ends, and that scope then absorbs any Cancelled. The test would
pass without having reached its assertions.
"""

import functools
import inspect
import math
from collections.abc import Awaitable, Callable, Generator
from typing import Any

import pytest
import trio

Test = Callable[..., Awaitable[None]]


def fail_on_stray_cancellation(test: Test) -> Test:
    @functools.wraps(test)
    async def run(*arguments: Any, **fixtures: Any) -> None:
        try:
            await test(*arguments, **fixtures)
        except* trio.Cancelled as cancelled:
            # A fixture that has crashed cancels the test, and its own error is reported.
            if trio.current_effective_deadline() == -math.inf:
                raise
            raise AssertionError("trio.Cancelled has escaped from its cancel scope") from cancelled

    return run


class StrayCancellation:
    """A plugin for pytest. It wraps each async test before pytest-trio does."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None]:
        test = getattr(item, "obj", None)
        holder, name = (test.hypothesis, "inner_test") if hasattr(test, "hypothesis") else (item, "obj")  # type: ignore[union-attr]
        if inspect.iscoroutinefunction(inner := getattr(holder, name, None)):
            setattr(holder, name, fail_on_stray_cancellation(inner))
        return (yield)

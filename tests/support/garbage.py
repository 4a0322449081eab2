"""Keeps Python's garbage collector away from the modules and the test items, which live for the whole run."""

import gc
from collections.abc import Generator

import pytest

_YOUNG_OBJECTS = 20_000


class RareCollections:
    """A plugin for pytest."""

    @pytest.hookimpl(wrapper=True)
    def pytest_collection(self) -> Generator[None, object, object]:
        gc.disable()
        try:
            return (yield)
        finally:
            gc.freeze()
            gc.set_threshold(_YOUNG_OBJECTS)
            gc.enable()

"""Tests that `preload` resolves the lazy imports of a function in a thread, and no others."""

import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

import pytest
import trio.testing
from structlog.testing import capture_logs

from runtime.preloading import enable_preloading, load, preload, preloaded

NAME, LIBRARY = "runtime.preloading_example", "preloading_example_library"
HEADER = f"""
from functools import cache, cached_property, partial
lazy from {LIBRARY} import THREAD
lazy from preloading_example_missing import absent
def use(): return THREAD
"""


@pytest.fixture
def define(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], ModuleType]]:
    """A function that makes a module of ours from source code. `THREAD` is the thread that imported the library."""
    (tmp_path / f"{LIBRARY}.py").write_text("import threading\nTHREAD = threading.current_thread()\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, NAME, module := ModuleType(NAME))

    def run(source: str) -> ModuleType:
        exec(HEADER + source, vars(module))
        return module

    yield run
    sys.modules.pop(LIBRARY, None)


@pytest.mark.parametrize(
    "source",
    [
        "entry = use",
        "def entry(): return [use() for _ in ()], lambda: entry()",
        "def entry(): return lambda: use()",
        "def make(inner): return lambda: inner()\nentry = make(use)",
        "entry = partial(use)",
        "cached = cache(use)\ndef entry(): return cached()",
        "class A:\n @cached_property\n def a(self): return use()\nclass B(A): ...\ndef entry(): return B()",
        "class A:\n def a(self): return self.b()\n def b(self): return use()\nentry = A().a",
    ],
)
async def test_a_reachable_import_runs_in_a_thread(define, source: str) -> None:
    module = define(source)
    with enable_preloading():
        await preload(module.entry)
    assert module.use() is not threading.current_thread()


async def test_other_imports_of_the_module_stay_lazy(define) -> None:
    with enable_preloading():
        await preload(define("def entry(): return 1").entry)
    assert LIBRARY not in sys.modules


async def test_a_decorated_function_is_preloaded_once(define) -> None:
    entry = preloaded(define("async def entry(): return use()").entry)
    with enable_preloading():
        assert await entry() is not threading.current_thread()
        with trio.testing.assert_no_checkpoints():
            await entry()


async def test_outside_a_daemon_nothing_is_loaded_and_no_task_is_scheduled(define) -> None:
    module = define("")
    with trio.testing.assert_no_checkpoints():
        await preload(module.use)
        await load(module.use)
    assert LIBRARY not in sys.modules


async def test_a_missing_module_fails_only_the_code_that_uses_it(define) -> None:
    entry = preloaded(define("async def entry(is_needed): return absent if is_needed else use()").entry)
    with enable_preloading(), capture_logs() as logs:
        assert await entry(False) is not threading.current_thread()
        with pytest.raises(ImportError):
            await entry(True)
    assert [(line["event"], line["name"]) for line in logs] == [("import_failed", "absent")]

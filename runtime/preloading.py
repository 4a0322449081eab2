"""Resolves lazy imports in a worker thread, so that they do not block the daemon's event loop.

A `lazy import` runs when its name is first used, in whichever thread uses it. A subsystem takes up to several hundred
milliseconds to import, so the function that enters it is marked `preloaded`. API handlers need no mark, because the
dispatcher calls `preload`.

Preloading happens only inside `enable_preloading`, which the daemon's process enters. Elsewhere, the functions of this
module return without a checkpoint, and the imports run on first use. A simulation therefore schedules its tasks in the
same order whether or not an earlier one has imported a module.
"""

import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cached_property, partial, wraps
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import trio
lazy import structlog

_PACKAGES = ("api.", "hivemind.", "runtime.")
"""The packages that have optional subsystems. Calls into other packages are not followed."""
_loaded: ContextVar[set[object] | None] = ContextVar("preloaded", default=None)


@contextmanager
def enable_preloading() -> Iterator[None]:
    """Enable preloading for the current task, and for the tasks that it starts."""
    with _loaded.set(set()):
        yield


async def preload(function: Callable[..., object]) -> None:
    """Resolve the lazy imports that `function` may use, itself or through the functions and classes that it names.

    Methods of its own class are covered, but not those of objects that it receives. `function` is remembered, so it
    must not be a new lambda or partial each time.

    A failed import is logged, and raises its error when the name is used. So if a package manager has replaced the
    daemon's files, only the code that needs the import fails.
    """
    await _run_once(function, partial(_resolve_reachable_imports, function))


def preloaded[**P, T](function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Decorate an async function that enters an optional subsystem, so that each call first awaits `preload`."""

    @wraps(function)
    async def preload_and_call(*arguments: P.args, **options: P.kwargs) -> T:
        await preload(function)
        return await function(*arguments, **options)

    return preload_and_call


async def load(function: Callable[[], object]) -> None:
    """Call `function` once in a worker thread, to resolve only the lazy imports that it uses: ``load(lambda: Name)``.

    The call may be skipped or repeated, so it must do nothing but import and fill caches. Raises its errors.
    """
    await _run_once(function.__code__, function)


async def _run_once(key: object, work: Callable[[], object]) -> None:
    loaded = _loaded.get()
    if loaded is not None and key not in loaded:
        await trio.to_thread.run_sync(work, abandon_on_cancel=True)
        loaded.add(key)


def _resolve_reachable_imports(entry: object) -> None:
    seen, waiting = set[int](), [entry]
    while waiting:
        if id(value := waiting.pop()) not in seen:
            seen.add(id(value))
            waiting.extend(_list_referenced(value))


def _list_referenced(value: object) -> Iterator[object]:
    """Yield the objects that a call of `value` may use. Lazy imports among them are resolved."""
    match value:
        case FunctionType():
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # The variable has no value yet.
                    yield cell.cell_contents
            if (name := value.__globals__.get("__name__", "")).startswith(_PACKAGES):
                module, names = sys.modules[name], set(_list_names(value.__code__))
                yield from _read_attributes(module, names)
                if isinstance(owner := vars(module).get(value.__qualname__.partition(".")[0]), type):
                    yield from (vars(base).get(name) for base in owner.__mro__ for name in names)
        case type() if value.__module__.startswith(_PACKAGES):
            yield from (*value.__bases__, *vars(value).values())
        case partial():
            yield from (value.func, *value.args, *value.keywords.values())
        case MethodType() | classmethod() | staticmethod():
            yield value.__func__
        case cached_property():
            yield value.func
        case property():
            yield value.fget
        case _ if type(value).__module__ == "functools":
            yield getattr(value, "__wrapped__", None)


def _list_names(code: CodeType) -> Iterator[str]:
    """Yield the global and attribute names in `code`, including those of its nested functions."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_names(constant)


def _read_attributes(module: ModuleType, names: set[str]) -> Iterator[object]:
    """Yield the attributes of `module` that have one of the `names`, and those of our modules among them."""
    for name in sorted(name for name in names if name in vars(module)):
        try:
            value = getattr(module, name)
        except Exception as error:
            advice = "if Hivemind's files have been replaced, restart the daemon"
            log = structlog.get_logger()  # not at the top, because commands import this module too
            log.warning("import_failed", module=module.__name__, name=name, advice=advice, exc_info=error)
            continue
        if not isinstance(value, ModuleType):
            yield value
        elif value.__name__.startswith(_PACKAGES):
            yield from _read_attributes(value, names - {name})

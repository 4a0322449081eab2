"""Finds what a function can call, by the names in its code. It may find too much, and misses calls through objects."""

from collections.abc import Iterator
from functools import partial
from types import CodeType, FunctionType, ModuleType
from typing import Any


def find_reached(start: Any, package: str | tuple[str, ...]) -> list[Any]:
    """Return the globals that `start` names, and those of the functions and classes of `package` among them.

    Names of attributes are in the result as texts.
    """
    found: dict[int, Any] = {}
    waiting = [start]
    while waiting:
        each = waiting.pop()
        if id(each) in found:
            continue
        found[id(each)] = each
        if isinstance(each, partial):
            waiting += [each.func, *each.args, *each.keywords.values()]
        elif isinstance(each, type) and each.__module__.startswith(package):
            waiting += [member for member in vars(each).values() if isinstance(member, FunctionType)]
        elif isinstance(each, FunctionType):
            waiting += [each.__wrapped__] if hasattr(each, "__wrapped__") else []
            waiting += _list_named(each) if each.__module__.startswith(package) else []
    return list(found.values())


def _list_named(function: FunctionType) -> list[Any]:
    names = set(_list_names(function.__code__))
    named = [function.__globals__[name] for name in names if name in function.__globals__]
    named += [cell.cell_contents for cell in function.__closure__ or ()]
    modules = [each for each in named if isinstance(each, ModuleType)]
    return [*names, *named, *(vars(each)[name] for each in modules for name in names if name in vars(each))]


def _list_names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_names(constant)

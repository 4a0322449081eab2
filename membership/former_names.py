"""Keeps the names of parameters that a released version had."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def accept_former(**present_by_former: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Make a decorator by which a function also takes keyword arguments under their former names."""

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        @wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> T:
            for former in present_by_former.keys() & kwargs.keys() if kwargs else ():
                present = present_by_former[former]
                if present in kwargs:
                    raise TypeError(f"{function.__qualname__}() got both {present!r} and its former name {former!r}")
                kwargs[present] = kwargs.pop(former)
            return function(*args, **kwargs)

        call.__dict__["former_names"] = present_by_former
        return call

    return decorate

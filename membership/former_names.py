"""Backward compatibility for keyword parameters that were renamed after a release."""

from collections.abc import Callable
from functools import wraps


def accept_former[**P, T](**present_by_former: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Return a decorator that makes a function accept keyword arguments under their old names too."""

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

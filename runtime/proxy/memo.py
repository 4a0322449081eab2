"""Caches proxy configuration per route target, so that adding a route does not recompute all the others."""

from collections import defaultdict
from collections.abc import Callable, Set
from typing import Any


class Memo:
    """Caches the last result of each pure function per name, such as a target's name.

    A result is reused if the arguments compare equal, which is fast for identical objects. Callers must not mutate an
    argument or a result afterwards.
    """

    def __init__(self) -> None:
        self._results = defaultdict[object, dict[str, tuple[Any, Any]]](dict)

    def call[*Arguments, T](self, name: str, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        results = self._results[function]
        known = results.get(name)
        if known is None or known[0] != arguments:
            known = results[name] = arguments, function(*arguments)
        result: T = known[1]
        return result

    def evict_all_except(self, names: Set[str]) -> None:
        """Evict the cached results for all names except `names`."""
        for results in self._results.values():
            for name in results.keys() - names:
                del results[name]

"""A Werkzeug URL rule that is used only for matching, to speed up the daemon's start."""

from collections.abc import Callable
from typing import Any

from werkzeug.routing import Rule


class MatchOnlyRule(Rule):
    """A rule that compiles its URL builder only on demand. Compiling eagerly took 5 % of the daemon's start-up time."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        return MatchOnlyRule._compile_and_build_url

    def _compile_and_build_url(self, **values: Any) -> tuple[str, str]:
        return super()._compile_builder()(self, **values)

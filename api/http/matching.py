"""Werkzeug's URL rules, without the part that builds URLs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from werkzeug.routing import Rule


class MatchedRule(Rule):
    """A rule from which no URL is built. Compiling the functions for that took a twentieth of a daemon's start."""

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        return MatchedRule._build_late

    def _build_late(self, **values: Any) -> tuple[str, str]:
        return super()._compile_builder()(self, **values)

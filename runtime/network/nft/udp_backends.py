"""Finds UDP frontends that lost a backend or got their first one, whose clients the kernel must reassign. Pure."""

from __future__ import annotations

from collections.abc import Set

from runtime.network.routes import Frontend

Endpoint = tuple[str, int]
"""Address and port."""


class UdpBackends:
    """Keeps the backends of each UDP frontend.

    The backends from before this daemon's start are unknown, so a frontend also counts as changed when it is new here.
    """

    def __init__(self) -> None:
        self._backends: dict[Frontend, Set[Endpoint]] = {}
        self._changed: dict[Frontend, Set[Endpoint]] = {}
        self._opened: list[Frontend] = []

    def set(self, frontend: Frontend, backends: Set[Endpoint], *, is_local: bool = False) -> None:
        """`is_local`: whether the frontend is a port of the mode `host`."""
        before = self._backends.get(frontend)
        if is_local and backends and not before:
            self._opened.append(frontend)
        if before is None or before - backends:
            self._changed[frontend] = backends
        self._backends[frontend] = backends

    def remove(self, frontend: Frontend) -> None:
        self.set(frontend, frozenset())
        del self._backends[frontend]

    def take_changed(self) -> dict[Frontend, Set[Endpoint]]:
        """The frontends that lost a backend since the last call, with the backends that they have now."""
        changed, self._changed = self._changed, {}
        return changed

    def take_opened(self) -> list[Frontend]:
        """The ports of the mode `host` that got their first backend since the last call."""
        opened, self._opened = self._opened, []
        return opened

"""Detect UDP frontends (published or virtual ports) that lost a backend or got their first backend.

The conntrack entries of their clients must then be deleted, so that the kernel assigns new backends. This module does
no I/O.
"""

from collections.abc import Set

from runtime.network.routes import Frontend

Endpoint = tuple[str, int]
"""Address and port."""


class UdpBackendChangeTracker:
    """Tracks the backends of each UDP frontend, and collects the frontends whose backends changed.

    The backends from before this daemon's start are unknown, so a frontend also counts as changed when it is new here.
    """

    def __init__(self) -> None:
        self._backends: dict[Frontend, Set[Endpoint]] = {}
        self._changed: dict[Frontend, Set[Endpoint]] = {}
        self._opened: list[Frontend] = []

    def set(self, frontend: Frontend, backends: Set[Endpoint], *, is_local: bool = False) -> None:
        """Record a frontend's current backends. `is_local` says whether it is a `host`-mode port."""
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
        """Return the frontends that lost a backend since the last call, with their current backends."""
        changed, self._changed = self._changed, {}
        return changed

    def take_newly_served(self) -> list[Frontend]:
        """Return the `host`-mode ports that got their first backend since the last call."""
        opened, self._opened = self._opened, []
        return opened

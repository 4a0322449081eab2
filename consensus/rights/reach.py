"""The scope of a permission: the set of namespaces in which it applies."""

from __future__ import annotations

from msgspec import Struct


class Reach(Struct, frozen=True):
    """A set of namespaces. If `namespaces` is None, it includes everything, even cluster-wide resources."""

    namespaces: frozenset[str] | None = frozenset()

    @property
    def everywhere(self) -> bool:
        return self.namespaces is None

    @property
    def nowhere(self) -> bool:
        return self.namespaces is not None and not self.namespaces

    def holds(self, namespace: str | None) -> bool:
        """Return whether `namespace` is included. None stands for resources that belong to no namespace."""
        return self.namespaces is None or namespace in self.namespaces

    def includes(self, other: Reach) -> bool:
        return self & other == other

    def __and__(self, other: Reach) -> Reach:
        if self.namespaces is None:
            return other
        return self if other.namespaces is None else Reach(self.namespaces & other.namespaces)

    def __or__(self, other: Reach) -> Reach:
        if self.namespaces is None or other.namespaces is None:
            return EVERYWHERE
        return Reach(self.namespaces | other.namespaces)


EVERYWHERE = Reach(None)
NOWHERE = Reach()

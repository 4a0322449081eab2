"""The scope of a permission: the set of namespaces in which it applies."""

from msgspec import Struct


class NamespaceScope(Struct, frozen=True):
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

    def includes_scope(self, other: NamespaceScope) -> bool:
        return self & other == other

    def __and__(self, other: NamespaceScope) -> NamespaceScope:
        if self.namespaces is None:
            return other
        return self if other.namespaces is None else NamespaceScope(self.namespaces & other.namespaces)

    def __or__(self, other: NamespaceScope) -> NamespaceScope:
        if self.namespaces is None or other.namespaces is None:
            return EVERYWHERE
        return NamespaceScope(self.namespaces | other.namespaces)


EVERYWHERE = NamespaceScope(None)
NOWHERE = NamespaceScope()

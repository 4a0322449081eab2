"""Networks of containers, and who may connect to whom. Pure.

The kernel's rules, the proxy of each node and DNS all decide by `Isolation`. Connections from outside of containers,
and those to published ports, are not its concern, except for sealed containers.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

NetworkName = Annotated[str, Meta(pattern=r"^[a-zA-Z0-9][a-zA-Z0-9_.-]*$", max_length=127)]
"""Names of networks are those of the whole cluster. A stack puts its own name before those of its networks, as Docker
does: ``shop_front``."""


class Isolation(Struct, frozen=True):
    """What decides whom a container reaches, and who reaches it.

    A container connects to another one if `joins` of the first and `admits` of the second have a group in common.

    Attributes:
        admits: None for a container that accepts all connections.
        internal: whether the container reaches nothing outside of the cluster.
        confined: whether it reaches only containers that admit one of its groups, and none that accept all.
        sealed: whether an internal, confined container is also cut off from its node and from published ports.
    """

    joins: frozenset[str]
    admits: frozenset[str] | None = None
    internal: bool = False
    confined: bool = False
    sealed: bool = False

    @property
    def restricts(self) -> bool:
        """Whether some connections of the container, or to it, are not allowed."""
        return self.admits is not None or self.internal or self.confined

    def may_connect(self, other: Isolation) -> bool:
        if other.admits is None:
            return not self.confined
        return not self.joins.isdisjoint(other.admits)

    def of_tenant(self, tenant: str) -> Isolation:
        """The same for a container that only reaches, and is only reached by, others of `tenant`."""
        everyone = f"{tenant}:"

        def own(groups: frozenset[str]) -> frozenset[str]:
            # No name of a network has a colon, and a network of the same name elsewhere is another one.
            return frozenset(everyone + group for group in groups)

        admits = frozenset((everyone,)) if self.admits is None else own(self.admits)
        return Isolation(own(self.joins) | {everyone}, admits, self.internal, confined=True)

    def of_clone(self, namespace: str, *, outbound: bool) -> Isolation:
        """The same for a container of a clone. Its copied credentials are valid wherever it can reach production."""
        # No tenant's id has a slash.
        own = self.of_tenant(f"clone/{namespace}")
        return own if outbound else replace(own, internal=True, sealed=True)

    def as_internal(self) -> Isolation:
        return replace(self, internal=True)


def isolation(namespace: str, networks: Sequence[str], *, internal: bool) -> Isolation:
    """The isolation of a container in `networks`.

    Without networks, it reaches all containers of its namespace, so that jobs and commands started by hand find the
    services there.
    """
    # No name of a network has a slash.
    whole_namespace = f"{namespace}/"
    if not networks:
        return Isolation(frozenset((whole_namespace,)), internal=internal)
    joined = frozenset(networks)
    return Isolation(joined, joined | {whole_namespace}, internal)

"""Network isolation policy: decides which containers may connect to each other. Does no I/O.

The kernel's firewall rules, each node's proxy and DNS all enforce the same `Isolation` values. Connections that come
from outside a container, and connections to published ports, are not restricted, except for sealed containers (see
`Isolation`).
"""

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

NetworkName = Annotated[str, Meta(pattern=r"^[a-zA-Z0-9][a-zA-Z0-9_.-]*$", max_length=127)]
"""Network names are cluster-wide. As in Docker, a stack prefixes its networks with its own name: ``shop_front``."""


class Isolation(Struct, frozen=True):
    """A container's network policy: which containers it may connect to, and which may connect to it.

    `joins` are the groups that the container belongs to. Container A may connect to container B if B's `admits`
    contains one of A's groups.

    Attributes:
        admits: the groups that may connect to the container; None to accept all connections.
        internal: whether the container is blocked from connecting outside the cluster.
        confined: whether the container may connect only to containers that explicitly admit one of its groups, and not
            to containers that accept all connections.
        sealed: whether an internal, confined container is also cut off from its node and from published ports.
    """

    joins: frozenset[str]
    admits: frozenset[str] | None = None
    internal: bool = False
    confined: bool = False
    sealed: bool = False

    @property
    def is_restrictive(self) -> bool:
        """Whether any connections from or to the container are blocked."""
        return self.admits is not None or self.internal or self.confined

    def may_connect(self, other: Isolation) -> bool:
        if other.admits is None:
            return not self.confined
        return not self.joins.isdisjoint(other.admits)

    def confine_to_tenant(self, tenant: str) -> Isolation:
        """Return this policy restricted to connections between containers of `tenant`."""
        everyone = f"{tenant}:"

        def own(groups: frozenset[str]) -> frozenset[str]:
            # Network names contain no colon, so the prefix keeps equally named networks of different tenants apart.
            return frozenset(everyone + group for group in groups)

        admits = frozenset((everyone,)) if self.admits is None else own(self.admits)
        return Isolation(own(self.joins) | {everyone}, admits, self.internal, confined=True)

    def confine_to_clone(self, namespace: str, *, outbound: bool) -> Isolation:
        """Return this policy restricted to the containers of one namespace that was cloned from another.

        A clone holds copies of production credentials, so it must not be able to reach production. Unless `outbound` is
        set, the container is also internal and sealed.
        """
        # Tenant ids contain no slash, so this cannot collide with a real tenant.
        own = self.confine_to_tenant(f"clone/{namespace}")
        return own if outbound else replace(own, internal=True, sealed=True)

    def as_internal(self) -> Isolation:
        return replace(self, internal=True)


def make_container_isolation(namespace: str, networks: Sequence[str], *, internal: bool) -> Isolation:
    """Return the network policy of a container that is attached to `networks`.

    A container without networks can reach every container in its namespace, so that jobs and manually started commands
    can reach the services there.
    """
    # Network names contain no slash, so this group cannot collide with a network.
    whole_namespace = f"{namespace}/"
    if not networks:
        return Isolation(frozenset((whole_namespace,)), internal=internal)
    joined = frozenset(networks)
    return Isolation(joined, joined | {whole_namespace}, internal)

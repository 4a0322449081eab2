"""Clones: namespaces that hold a copy of a stack, and must not act as production."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.namespace import Name


class Clone(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Isolates `namespace` for as long as it has workloads or volumes, whatever is deployed into it later.

    Attributes:
        source: the stack that was copied.
        outbound: whether its containers may reach the internet, the nodes and published ports.
        is_test: whether it is a restore test, which the cluster deletes again.
    """

    namespace: Name
    source: Name
    outbound: bool = False
    is_test: bool = False

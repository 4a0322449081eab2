"""The health of domains as observed by the nodes: which nodes serve them, and which routes fail or are slow."""

from msgspec import Struct


class Trouble(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A route whose responses fail or are slow, as observed by one node.

    Attributes:
        app: the key of the route's app.
        reason: the observation, such as ``37 of 40 requests got a status 5xx``.
        is_lasting: whether the problem has lasted long enough to report to users. Until then, its only effect is that
            the deployments in `deployments` cannot complete.
        deployments: the IDs of the deployments whose new replicas had just replaced working ones when the problem
            began.
    """

    node_id: str
    app: str
    path: str
    reason: str
    is_slow: bool = False
    is_lasting: bool = False
    deployments: tuple[str, ...] = ()


class DomainHealth(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The observed health of a domain. `answering` lists the sorted IDs of the nodes seen to serve it."""

    domain: str
    answering: tuple[str, ...] = ()
    troubles: tuple[Trouble, ...] = ()


class DomainReport(Struct, frozen=True, omit_defaults=True):
    """One node's contribution to a `DomainHealth`.

    `answers` is true if the node serves the domain. With `answers` false and no `troubles`, the node has nothing to
    report.
    """

    domain: str
    answers: bool = False
    troubles: tuple[Trouble, ...] = ()

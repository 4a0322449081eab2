"""What the nodes have observed of the responses of domains."""

from __future__ import annotations

from msgspec import Struct


class Trouble(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A route whose responses fail or are slow, as one node sees it.

    Attributes:
        app: the key of the route's app.
        reason: what was seen, such as ``37 of 40 requests got a status 5xx``.
        is_lasting: whether it has gone on for so long that people should know. Until then, it only keeps `deployments`
            from completing.
        deployments: the ids of those whose new replicas had just taken over from working ones when it began.
    """

    node_id: str
    app: str
    path: str
    reason: str
    is_slow: bool = False
    is_lasting: bool = False
    deployments: tuple[str, ...] = ()


class DomainHealth(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The observations of a domain. `answering` has the ids of the nodes that were seen to answer it, sorted."""

    domain: str
    answering: tuple[str, ...] = ()
    troubles: tuple[Trouble, ...] = ()


class DomainReport(Struct, frozen=True, omit_defaults=True):
    """The part of a `DomainHealth` that is from one node. Without an answer and without troubles, it says nothing."""

    domain: str
    answers: bool = False
    troubles: tuple[Trouble, ...] = ()

"""Raft commands for anonymous volumes, which containers get without a spec naming them. Node agents propose them."""

from consensus.commands.base import Command


class ClaimAnonymousVolumes(Command, frozen=True):
    """Assign the replica slot's volumes at `paths` to a container about to be created, creating missing ones.

    If the data is on another node, the task is removed, and its replacement is placed on that node.

    Attributes:
        container: the name of a sidecar or init container, or "" for the main container.
    """

    node_id: str
    task_id: str
    container: str
    paths: list[str]


class AdoptAnonymousVolumes(Command, frozen=True):
    """Create cluster volumes for data that an existing container has in volumes known only to the engine.

    Attributes:
        sources: the engine's names for those volumes, by their paths in the container.
    """

    node_id: str
    task_id: str
    container: str
    sources: dict[str, str]


class EndVolumeAdoption(Command, frozen=True):
    """Record that the data of an adopted volume has been copied into it."""

    node_id: str
    volume: str

"""Anonymous volumes. The agents of nodes propose these commands."""

from __future__ import annotations

from consensus.commands.base import Command


class ClaimAnonymousVolumes(Command, frozen=True):
    """Gives a container that is about to be created its slot's volumes at `paths`, and creates those that are missing.

    If the data is on another node, the task is removed, and its successor is placed there.

    Attributes:
        container: the name of a sidecar or init container; "" for the main one.
    """

    node_id: str
    task_id: str
    container: str
    paths: list[str]


class AdoptAnonymousVolumes(Command, frozen=True):
    """Creates volumes for the data that an existing container has in volumes of the engine alone.

    Attributes:
        sources: the engine's names of these volumes, by their paths in the container.
    """

    node_id: str
    task_id: str
    container: str
    sources: dict[str, str]


class EndVolumeAdoption(Command, frozen=True):
    """Records that the data of an adopted volume was copied into it."""

    node_id: str
    volume: str

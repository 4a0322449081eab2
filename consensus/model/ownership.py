"""For whom an object acts when no request drives it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from msgspec import Struct, field

DelegateKind = Literal["pipeline", "job", "backup-schedule", "image-updates", "alert-receiver", "export"]
OWNED_TABLES: Mapping[DelegateKind, str] = {
    "pipeline": "pipelines",
    "job": "jobs",
    "backup-schedule": "backup_schedules",
    "image-updates": "apps",
    "alert-receiver": "alert_receivers",
    "export": "settings",
}
"""The tables that hold the objects of each kind."""
AuthorRights = Literal["nodes", "cluster", "namespaces"]
"""What the author of something stored may change: also nodes, apps of all namespaces, or only those of some."""


def find_least(*rights: AuthorRights) -> AuthorRights:
    return min(rights, key=("namespaces", "cluster", "nodes").index)


class Person(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A user for whom something acts.

    Attributes:
        key_id: the API key that limits the user's rights, or "". Only git stacks have one, because only their runs can
            do more than the key was checked for. A backup must not end when a key is rotated.
    """

    user_id: str
    key_id: str = ""


class NodePower(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An object's leave to use power over nodes.

    Attributes:
        by: who has granted it, and must still have it; None if that user was deleted.
        provisional: whether it came with the creation of a pipeline. It then ends with the first deploy that succeeds
            without it, and with the first edit by somebody who lacks it.
    """

    by: Person | None
    provisional: bool = False


class Ownership(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The owner of an object. Objects from before feature level 5 have no row until somebody adopts them.

    Attributes:
        key: of the object's row; for an export, its section of the settings.
        owner: None if that user was deleted.
        chosen_by: by the fields of `map_destinations`, the user other than the owner who has set it; "" if deleted.
    """

    kind: DelegateKind
    key: str
    owner: Person | None
    node_power: NodePower | None = None
    chosen_by: dict[str, str] = field(default_factory=dict)

    @property
    def id(self) -> str:
        return make_ownership_id(self.kind, self.key)

    @property
    def user_ids(self) -> list[str]:
        """Of its owner, and of whoever has granted its power."""
        people = (self.owner, None if self.node_power is None else self.node_power.by)
        return [person.user_id for person in people if person is not None]


def make_ownership_id(kind: DelegateKind, key: str) -> str:
    return f"{kind}/{key}"

"""Ownership of objects that act in the background, such as pipelines, jobs and backup schedules.

These objects act without an API request, so the cluster records the user on whose behalf they act.
"""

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
"""Maps each kind of owned object to the table that stores it."""
AuthorRights = Literal["nodes", "cluster", "namespaces"]
"""The permission level of an object's author. `nodes` may also change nodes, `cluster` may change apps in all
namespaces, and `namespaces` is limited to some namespaces.
"""


def lowest_permission_level(*rights: AuthorRights) -> AuthorRights:
    return min(rights, key=("namespaces", "cluster", "nodes").index)


class Person(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A user on whose behalf an object acts.

    Attributes:
        key_id: the API key that limits the user's permissions, or "". Only stacks deployed from git record a key,
            because a later commit may need permissions that were not checked when the stack was set up. Other objects,
            such as backups, record none, because they must keep working when a key is rotated.
    """

    user_id: str
    key_id: str = ""


class NodePower(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A grant that allows an object to use node-level privileges.

    Attributes:
        by: the user who made the grant and must still hold these privileges; None if that user was deleted.
        provisional: whether the grant was made implicitly when a pipeline was created. Such a grant ends when a deploy
            succeeds without needing the privileges, or when a user who lacks them edits the pipeline.
    """

    by: Person | None
    provisional: bool = False


class Ownership(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The owner of an object. Objects created before feature level 5 have no owner until a user adopts them.

    Attributes:
        key: the key of the object's row; for an export, its section of the settings.
        owner: None if that user was deleted.
        chosen_by: maps a destination field (see `map_destination_settings`) to the id of the user who set it, or to ""
            if that user was deleted. Fields that the owner set are omitted.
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
        """The ids of the owner and of the user who granted the node-level privileges."""
        people = (self.owner, None if self.node_power is None else self.node_power.by)
        return [person.user_id for person in people if person is not None]


def make_ownership_id(kind: DelegateKind, key: str) -> str:
    return f"{kind}/{key}"

"""Apps: changes by users, and the leader's autoscaling and placement of global apps."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.app_spec import AppSpec


class DeployApp(Command, frozen=True):
    spec: AppSpec


class ScaleApp(Command, frozen=True):
    """Changes an app's number of replicas.

    A change by the app's autoscaling has a `reason`, and is refused if the app no longer has `previous` replicas.
    """

    name: str
    replicas: int
    reason: str = ""
    previous: int = 0


class PlaceGlobalApp(Command, frozen=True):
    """The leader's decision that exactly these nodes run a replica of a global app."""

    name: str
    node_ids: list[str]


class StopApp(Command, frozen=True):
    """Removes all replicas of an app, and keeps their number for its start."""

    name: str


class StartApp(Command, frozen=True):
    """Starts a stopped app, or replaces those of its replicas that have ended.

    `replicas` is the number for an app without a record of its stop, such as one that an earlier version has stopped.
    """

    name: str
    replicas: int = 1


class RestartApp(Command, frozen=True):
    name: str


class DeleteApp(Command, frozen=True):
    name: str

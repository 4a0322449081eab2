"""Raft commands for apps: changes by users, and the leader's autoscaling and placement of global apps."""

from consensus.commands.base import Command
from consensus.model.app_spec import AppSpec


class DeployApp(Command, frozen=True):
    spec: AppSpec


class ScaleApp(Command, frozen=True):
    """Change an app's replica count.

    A change by the autoscaler has a `reason`, and is rejected if the app no longer has `previous` replicas.
    """

    name: str
    replicas: int
    reason: str = ""
    previous: int = 0


class PlaceGlobalApp(Command, frozen=True):
    """Run a replica of a global app on exactly these nodes. Proposed by the leader."""

    name: str
    node_ids: list[str]


class StopApp(Command, frozen=True):
    """Remove all replicas of an app, and remember their number for the next start."""

    name: str


class StartApp(Command, frozen=True):
    """Start a stopped app, or replace its exited replicas.

    `replicas` is the count to use if the stop was not recorded, as for an app stopped by an earlier version.
    """

    name: str
    replicas: int = 1


class RestartApp(Command, frozen=True):
    name: str


class DeleteApp(Command, frozen=True):
    """Delete an app. With `discards_files`, nodes do not save what a PHP site has written outside its volumes."""

    name: str
    discards_files: bool = False

"""Rejects a new value of a secret that would move a database's data directory out of its volume.

Specs of version 0.7.0 can have a secret reference in that path (see `consensus.model.misplaced_data_directory`). A
deploy keeps such a spec while it has the same effect as the stack's files, and a restore brings it back.
"""

from api.http.errors import Conflict, Unavailable
from consensus.model.app_spec import AppSpec
from consensus.model.misplaced_data_directory import (
    MisplacedDirectory,
    ReadSecret,
    find_misplaced_directory,
    has_secret_in_data_directory,
)
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.secret import SecretUnavailable
from consensus.queries.apps.secret_and_config_usage import list_users
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.rollouts.secret_and_config_rollouts import follows_newest_version
from consensus.store.state import State


def reject_data_directory_move(state: State, secret: str, value: bytes, open_secret: OpenSecret) -> None:
    """Raise Conflict if an app's database would start empty outside its volume once `secret` has `value`.

    A database that is outside its volume already is no reason to refuse: its data hold keeps the new value from it.
    """

    def read_current(mount: DataMount) -> bytes:
        try:
            return open_secret(state, mount.name, mount.used_version or state.secrets[mount.name].version)
        except SecretUnavailable as error:
            raise Unavailable(str(error)) from None

    def read_updated(mount: DataMount) -> bytes:
        is_updated = mount.name == secret and follows_newest_version(state, "secrets", mount)
        return value if is_updated else read_current(mount)

    for key in list_users(state, "secrets", secret):
        if (app := state.apps.get(key)) is None or not has_secret_in_data_directory(app.spec):
            continue
        if (moved := _find_misplaced(app.spec, read_updated)) and not _find_misplaced(app.spec, read_current):
            raise Conflict(
                f"value: {strip_namespace(key)} would start empty outside its volume, because its data directory"
                f" {moved.text} contains this secret. Deploy the stack's files again, with {moved.original} as that"
                f" directory, and then change the variable with `hivemind env set -n {app.spec.namespace}`"
            )


def _find_misplaced(spec: AppSpec, read: ReadSecret) -> MisplacedDirectory | None:
    sidecars = (find_misplaced_directory(sidecar, read) for sidecar in spec.sidecars)
    return find_misplaced_directory(spec, read) or next(filter(None, sidecars), None)

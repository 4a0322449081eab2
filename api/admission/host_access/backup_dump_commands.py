"""Authorizes backup schedules that run dump commands in an app. The user needs permission to exec in that app."""

from api.admission.host_access.privileged_containers import (
    RequestAuthor,
    authorise_container_access,
    authorise_node_access,
)
from api.auth.identity import Identity
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.backup import BackupSpec, DumpApproval
from consensus.queries.backups.database_dumps import list_replicas_mounting_volume, map_apps_mounting_volume
from consensus.queries.security.delegates import list_node_privileges
from consensus.store.state import State

_EXEC = RequiredPermission(Access.OPERATE, "containers:exec")


def authorise_dump_commands(state: State, identity: Identity, volume: str, app: str | None) -> None:
    """Raise PermissionDenied unless the user may run commands in the volume's app, named `app` without namespace."""
    identity.authorise_in_namespace(_EXEC, state.volumes[volume].namespace)
    author = RequestAuthor(identity, identity.get_allowed_namespaces(_EXEC))
    if (row := map_apps_mounting_volume(state, volume).get(app or "")) is not None:
        authorise_node_access(state, author, row.spec, "dump")
    for task in list_replicas_mounting_volume(state, volume, app):
        authorise_container_access(state, author, task, "dump")


def authorise_backup_schedule_dump(state: State, identity: Identity, spec: BackupSpec) -> None:
    """Raise PermissionDenied if the schedule has a dump, and the user may not run commands in its app."""
    if spec.dump is not None and spec.volume in state.volumes:
        authorise_dump_commands(state, identity, spec.volume, spec.dump.app)


def compute_dump_approval(
    state: State, author: RequestAuthor, spec: BackupSpec, before: BackupSpec | None
) -> DumpApproval | None:
    """Return the node access that the dump commands of backup schedule `spec` may have.

    `author` is saving `spec` in place of `before`.

    Unchanged commands never gain more access than they had. For example, an admin who suspends a tenant member's
    schedule does not thereby approve its commands.
    """
    if spec.dump is None:
        return None
    confined = not author.identity.get_allowed_namespaces(_EXEC).everywhere
    if before is not None and (before.volume, before.dump) == (spec.volume, spec.dump):
        earlier = before.approval or DumpApproval()
        powers, confined = earlier.powers, confined or earlier.confined
    else:
        app = map_apps_mounting_volume(state, spec.volume).get(spec.dump.app or "")
        powers = [] if app is None else sorted(list_node_privileges(state, app.spec))
    return DumpApproval(powers=powers if author.may_grant_node_access else [], confined=confined)

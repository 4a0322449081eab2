"""The hold on a database that writes outside its volumes (`consensus.model.misplaced_data`). Pure.

Its newest data exists only in its container, so nothing may replace that until a user confirms a dump. The alert is the
record of the hold, because finding the damage needs secret values, which the state machine cannot read.
"""

from __future__ import annotations

import shlex

from consensus.model.alert import AlertKind
from consensus.model.misplaced_data import MisplacedDirectory, has_referring_directory
from consensus.model.namespace import in_command, short
from consensus.model.task import Task
from consensus.queries.copy_records import is_away
from consensus.queries.endings import is_stopped
from consensus.store import lookups
from consensus.store.state import State

KIND = AlertKind.DATA_OUTSIDE_VOLUME
_DUMP_FILE = "rescued.sql"
_AS_SUPERUSER = "export PGUSER=${POSTGRES_USER:-postgres}"
# The volume has older databases of the same names, whose keys may collide with those of the newer rows.
_DUMP = (
    f'{_AS_SUPERUSER}; all=$(psql -At postgres -c "select datname from pg_database where not datistemplate");'
    ' for d in $all; do printf "%s\\n" "CREATE DATABASE \\"rescued_$d\\";" "\\connect \\"rescued_$d\\"";'
    ' pg_dump --no-owner --no-acl "$d"; done'
)
_LOAD = f"{_AS_SUPERUSER}; psql -q -v ON_ERROR_STOP=1 postgres"


def list_endangered_tasks(state: State, key: str) -> list[Task]:
    """Return the replicas of an app that have a container whose data directory depends on a secret."""
    if (app := state.apps.get(key)) is None or is_stopped(state, app):
        return []
    tasks = (task for task in state.list_app_tasks(key) if task.wanted and task.status.engine_id is not None)
    return [task for task in tasks if has_referring_directory(state.specs[key, task.revision])]


def list_held_tasks(state: State, key: str) -> list[Task]:
    """Return the replicas that must not be replaced. Those of a lost node are not held, so that they can fail over."""
    tasks = list_endangered_tasks(state, key) if KIND.id_of(key) in state.alerts else []
    return [task for task in tasks if task.node_id is not None and not is_away(state, task.node_id)]


def is_held(state: State, key: str) -> bool:
    return bool(list_held_tasks(state, key))


def list_held_apps(state: State) -> list[str]:
    # An alert from before the last node's upgrade has no subject.
    keys = (alert.resource.removeprefix("app/") for alert in state.list_alerts(KIND))
    return [key for key in keys if is_held(state, key)]


def explain_hold(key: str) -> str:
    """Return why an operation leaves the app alone, or is refused."""
    return (
        f"{short(key)} is held as it is, because it writes outside its volume and a new container would lose that data;"
        f" `hivemind alert info {KIND.id_of(key)}` shows how to save it"
    )


def advise_rescue(state: State, key: str, container: str, found: MisplacedDirectory) -> str:
    """Return the alert's message. `container` names a sidecar; "" is the main one."""
    stack = state.apps[key].spec.namespace
    app = in_command(key, stack)
    clients = " ".join(sorted(map(short, state.get_members(lookups.APPS_BY_DEPENDENCY, key)))) or "SERVICE"
    target = f"{app} -c {container}" if container else app
    if found.is_postgres:
        dump = f"Dump it: `hivemind exec {target} -- sh -ec {shlex.quote(_DUMP)} > {_DUMP_FILE}`"
        load = (
            f"Load the dump: `hivemind exec -i {target} -- sh -ec {shlex.quote(_LOAD)} < {_DUMP_FILE}`. This adds a"
            " database rescued_NAME beside each older one, from which you can copy the rows"
        )
    else:
        dump = "Dump all its data to your own machine, with `hivemind exec` and the server's dump tool"
        load = "Load the dump beside the older data, not over it"
    return (
        f"{key} writes to {found.text}, which a secret variable has moved out of its volume. The volume has only the"
        f" older data, in {found.original}. The newer data is in the container alone: do not restart it or its machine."
        " Deploys and restarts leave it alone until step 3. Save these steps, because the alert ends there."
        f" 1. Stop the services that write to it: `hivemind stop {clients} -n {stack}`."
        f" 2. {dump}."
        f" 3. If that has succeeded, discard the container: `hivemind stop {app} --have-dump`."
        " 4. Deploy the stack's files or commit again, which returns it to the volume."
        f" 5. {load}"
    )

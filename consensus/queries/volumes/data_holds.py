"""Data holds, which protect a database that is accidentally writing outside its volumes.

The database's newest data exists only in its container (see `consensus.model.misplaced_data_directory`), so the
container must not be replaced until a user confirms that they have a dump. This ban on replacing the container is
called a hold. The alert serves as the record of the hold, because detecting the problem requires secret values, which
the state machine cannot read.
"""

import shlex

from consensus.model.alert import AlertKind
from consensus.model.misplaced_data_directory import MisplacedDirectory, has_secret_in_data_directory
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import Task
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store import secondary_indexes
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


def list_tasks_with_secret_in_data_path(state: State, key: str) -> list[Task]:
    """Return the app's replicas that have a container whose data directory contains a secret reference."""
    if (app := state.apps.get(key)) is None or is_app_stopped(state, app):
        return []
    tasks = (task for task in state.list_app_tasks(key) if task.wanted and task.status.engine_id is not None)
    return [task for task in tasks if has_secret_in_data_directory(state.specs[key, task.revision])]


def list_tasks_under_data_hold(state: State, key: str) -> list[Task]:
    """Return the replicas that must not be replaced. Replicas on a lost node are not held, so they can fail over."""
    tasks = list_tasks_with_secret_in_data_path(state, key) if KIND.get_lifecycle_id(key) in state.alerts else []
    return [task for task in tasks if task.node_id is not None and not is_node_lost_or_removed(state, task.node_id)]


def is_held(state: State, key: str) -> bool:
    return bool(list_tasks_under_data_hold(state, key))


def list_apps_under_data_hold(state: State) -> list[str]:
    # An alert raised before all nodes were upgraded has no subject.
    keys = (alert.resource.removeprefix("app/") for alert in state.list_alerts(KIND))
    return [key for key in keys if is_held(state, key)]


def explain_data_hold(key: str) -> str:
    """Return the message that explains why an operation skips the held app or is refused."""
    return (
        f"{strip_namespace(key)} is held as it is, because it writes outside its volume and a new"
        " container would lose that data;"
        f" `hivemind alert info {KIND.get_lifecycle_id(key)}` shows how to save it"
    )


def describe_data_rescue_steps(state: State, key: str, container: str, found: MisplacedDirectory) -> str:
    """Return the alert message with the steps to save the data. `container` is a sidecar, or "" for the main one."""
    stack = state.apps[key].spec.namespace
    app = format_for_command(key, stack)
    clients = (
        " ".join(sorted(map(strip_namespace, state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, key))))
        or "SERVICE"
    )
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

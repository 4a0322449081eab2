"""The ordered list of all state migrations, which an upgrade and a restore of an older backup both run.

A backfill runs once, when the cluster reaches its level. `draft.state` then has the new level and the results of the
earlier backfills. `draft.before` is the state of the old level, so queries on it follow the old rules.
"""

from msgspec.structs import replace

from consensus.apply.deployed_commit import resolve_failed_run_if_deployed
from consensus.apply.draft import Draft
from consensus.apply.host_path_home import derive_homes
from consensus.apply.migration_records_backfill import derive_migration_records
from consensus.apply.namespace_ownership import derive_ownerships
from consensus.apply.pauses import derive_pauses
from consensus.apply.stack_state_backfill import derive_stack_states
from consensus.log.feature_levels import (
    GUARDED_PLACEMENT,
    HOST_PATH_HOMES,
    MEASURED_STATES,
    MIGRATION_RECORDS,
    NAMESPACE_OWNERSHIPS,
    PAUSES,
    SAFE_RESTARTS,
    STACK_INTENT,
    STACK_STATES,
)
from consensus.model.feature_level_upgrade import Upgrade
from consensus.queries.network.hostnames import map_engine_hostnames
from consensus.queries.network.isolation_needs import find_unguarded
from consensus.store import secondary_indexes


def _record_unguarded_workloads(draft: Draft) -> None:
    assert draft.state.cluster is not None
    draft.put_cluster(replace(draft.state.cluster, unguarded=find_unguarded(draft.before)))


def _exempt_specs_from_port_checks(draft: Draft) -> None:
    if draft.state.apps:
        draft.put(Upgrade(str(MEASURED_STATES), draft.index))


def _record_hostnames(draft: Draft) -> None:
    """Record the engine-assigned hostnames of running replicas, because their data may depend on them."""
    for name, app in sorted(draft.state.apps.items()):
        if hostnames := map_engine_hostnames(draft.before, name):
            draft.put_app(replace(app, hostnames=hostnames))


def _resolve_repaired_runs(draft: Draft) -> None:
    for stack in sorted(draft.state.list_terms(secondary_indexes.GIT_STACKS)):
        resolve_failed_run_if_deployed(draft, stack)


_BACKFILLS = (
    (GUARDED_PLACEMENT, _record_unguarded_workloads),
    (MEASURED_STATES, _exempt_specs_from_port_checks),
    (SAFE_RESTARTS, _record_hostnames),
    (STACK_STATES, derive_stack_states),
    (STACK_INTENT, _resolve_repaired_runs),
    (PAUSES, derive_pauses),
    (MIGRATION_RECORDS, derive_migration_records),
    (HOST_PATH_HOMES, derive_homes),
    (NAMESPACE_OWNERSHIPS, derive_ownerships),
)


def migrate_state(draft: Draft, new_level: int) -> None:
    """Raise the cluster to a higher feature level, and run the backfills of the levels that it reaches."""
    cluster = draft.state.cluster
    assert cluster is not None
    draft.put_cluster(replace(cluster, feature_level=new_level))
    for level, backfill in _BACKFILLS:
        if cluster.feature_level < level <= new_level:
            backfill(draft)

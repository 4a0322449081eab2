"""`Draft`: the transaction in which one command builds the next cluster `State`.

Command handlers write to a draft. If a handler refuses the command, the draft is discarded and the old state stays. The
draft keeps the indexes in sync with the tables, and collects the emitted events.
"""

import hashlib
from collections.abc import Iterable
from heapq import nsmallest
from typing import Any

import msgspec
from msgspec import Struct

from consensus.cooperative_steps import Steps
from consensus.encoding.timestamp import format_utc
from consensus.log.entry import CommandId
from consensus.log.feature_levels import (
    EARLIER_DEPLOYMENTS,
    ENDING_APPS,
    FRESH_IDEMPOTENCY_KEYS,
    NAME_CLAIMS,
    STORED_DECISIONS,
)
from consensus.model.app import App, ObservedPorts, StoppedApp
from consensus.model.app_spec import AppSpec
from consensus.model.audit import MAX_AUDIT_RECORDS, AuditNote, AuditRecord
from consensus.model.cluster import Cluster
from consensus.model.database import Database
from consensus.model.deployment import Deployment
from consensus.model.event import Event, EventPosition, EventType
from consensus.model.image_update import ImageCheck, RolledBackImages
from consensus.model.job import Job
from consensus.model.job_run import Run
from consensus.model.name_claim import NameClaim, make_claim_id
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, RemovedNode
from consensus.model.request_origin import OnceRecord, Origin, scope_idempotency_key
from consensus.model.service import Service
from consensus.model.task import Task
from consensus.model.tenant import NO_USAGE, Tenant
from consensus.model.user import RevokedToken, User
from consensus.model.volume_group import VolumeGroup
from consensus.queries.deploys.stack_state import rolls_back_to_stopped
from consensus.queries.network.shared_names import (
    has_name,
    is_network_shared,
    is_service_name_in_use,
    list_network_names,
)
from consensus.queries.volumes.databases import invalidates_wal_stream, may_commit_unreplicated
from consensus.store import secondary_indexes
from consensus.store.index_rebuild import list_apps_to_complete_first
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.quota_usage import compute_changed_usage, list_quota_affected_rows
from consensus.store.state import State
from consensus.store.table_declaration import TableDeclaration
from consensus.store.tables import TABLE_OF, TABLES, find_resource_namespace

MAX_FINISHED_DEPLOYMENTS = 1000
TOMBSTONE_S = 100 * 24 * 3600.0
"""How long a removed node's tombstone is kept: longer than its certificate is valid."""
MAX_IDEMPOTENCY_KEYS = 4096
"""Maximum number of stored idempotency keys. On reaching it, the older half is dropped."""


def _add_to_index[K](index: Map[K, Map[str, None]], key: K, member: str) -> Map[K, Map[str, None]]:
    return index.set(key, index.get(key, EMPTY).set(member, None))


def _remove_from_index[K, V](index: Map[K, Map[str, V]], key: K, member: str) -> Map[K, Map[str, V]]:
    rest = index[key].delete(member)
    return index.set(key, rest) if rest else index.delete(key)


def _choose_task_placement_index(task: Task) -> str:
    if task.node_id is None:
        return "unplaced_task_ids"
    return "ended_task_ids_by_node" if task.is_finished_job_attempt else "task_ids_by_node"


def _require_unindexed_table(kind: type[Struct]) -> TableDeclaration:
    table = TABLE_OF[kind]
    if table.indexed:
        raise TypeError(
            f"the table {table.name!r} has indexes or limits to keep: write {kind.__name__}s by their method"
        )
    return table


class Draft:
    """A pending change to the cluster state. Read through `state`, and write through the methods.

    Attributes:
        state: the newest state, including all writes so far.
        before: the state that the draft started from.
        touched_apps: the names of the apps and jobs whose own row, tasks or runs were written.
        written: all written rows as (table, key), from which the fingerprint is updated.
        reach: the namespaces whose rows may be revealed to the client, or None for all.
        recounted: the namespaces whose quota usage may have changed.
        origin: the user's request, if a user issued the command.
    """

    def __init__(self, state: State, *, index: int, time_s: float, command_id: CommandId) -> None:
        self.state = state
        self.index = index
        self.time_s = time_s
        self.events: list[Event] = []
        self.touched_apps: set[str] = set()
        self.written: dict[tuple[str, Any], None] = {}
        self.reach: frozenset[str] | None = None
        self.origin: Origin | None = None
        self.recounted: frozenset[str] = frozenset()
        self.before = state
        self._command_id = command_id
        self._minted = 0
        self._timestamp = ""

    @property
    def moment_index(self) -> int:
        """The log index to store beside a timestamp (see `Moment`). It is 0 while older nodes would not store it.

        The offset keeps it above the indexes in backups when a forced recovery has discarded the end of the log.
        """
        offset = 0 if self.state.cluster is None else self.state.cluster.index_offset
        return self.index + offset if self.state.feature_level >= STORED_DECISIONS else 0

    def make_fresh_draft(self) -> Draft:
        """Return a fresh draft based on the same initial state."""
        return Draft(self.before, index=self.index, time_s=self.time_s, command_id=self._command_id)

    def may_reveal_namespace(self, namespace: str) -> bool:
        """Return whether the client may be told about rows in `namespace`."""
        return self.reach is None or namespace in self.reach

    def generate_id(self) -> str:
        """Return a new unique id of ten hex digits. It derives from the command's id, so all nodes get the same."""
        self._minted += 1
        seed = f"{self._command_id.session}/{self._command_id.number}/{self._minted}"
        return hashlib.sha256(seed.encode()).hexdigest()[:10]

    def emit_event(self, event_type: EventType, resources: list[str], **data: Any) -> None:
        self._timestamp = self._timestamp or format_utc(self.time_s)
        self.events.append(
            Event(
                position=EventPosition(self.index, len(self.events)),
                type=event_type,
                resources=resources,
                data={**data, "timestamp": self._timestamp},
                namespace=self._find_namespace(resources),
            )
        )

    def _find_namespace(self, resources: list[str]) -> str | None:
        """Return the namespace of the resources; for a deleted row, the namespace that it had.

        Events about the rows of an earlier owner have none, so that only cluster-wide readers get them.
        """
        for retained in (self.state.retained_rows, self.before.retained_rows):
            if retained and any(resource in retained for resource in resources):
                return None
        for resource in resources:
            for state in (self.state, self.before):
                namespace = find_resource_namespace(state, resource)
                if namespace is not None:
                    return namespace
        return None

    def _put_row_and_index(self, table: str, key: Any, row: Any, **indexes: Any) -> None:
        """Write a row of a table, and update its indexes. All writes go through here."""
        self.written[table, key] = None
        rows = getattr(self.state, table)
        changes = {table: rows.set(key, row), **indexes}
        if table in secondary_indexes.TABLES_WITH_LOOKUPS:
            changes["found_by"] = secondary_indexes.update_secondary_indexes(
                self.state.found_by, table, key, rows.get(key), row
            )
        self.state = msgspec.structs.replace(self.state, **changes)

    def _delete(self, table: str, key: Any, **indexes: Any) -> None:
        """Delete a row. All deletions go through here. Raises `KeyError` if the row does not exist."""
        self.written[table, key] = None
        rows = getattr(self.state, table)
        changes = {table: rows.delete(key), **indexes}
        if table in secondary_indexes.TABLES_WITH_LOOKUPS:
            changes["found_by"] = secondary_indexes.update_secondary_indexes(
                self.state.found_by, table, key, rows[key], None
            )
        self.state = msgspec.structs.replace(self.state, **changes)
        retained = self.state.retained_rows
        if retained and table in TABLES and (resource := f"{TABLES[table].kind}/{key}") in retained:
            self._delete("retained_rows", resource)

    def delete_record(self, table: str, key: str) -> None:
        """Delete a row of any table that a `RetainedRow` can name."""
        if table == "tasks":
            self.delete_task(self.state.tasks[key])
        elif table == "runs":
            self.delete_run(self.state.runs[key])
        else:
            self._delete(table, key)

    def put(self, row: Struct) -> None:
        """Write `row` to the table of its type. Raises `TypeError` if that table has a dedicated method."""
        table = _require_unindexed_table(type(row))
        self._put_row_and_index(table.name, getattr(row, table.key), row)

    def delete(self, kind: type[Struct], key: Any) -> None:
        """Delete a row of type `kind`. Raises KeyError if it does not exist, and TypeError as `put` does."""
        self._delete(_require_unindexed_table(kind).name, key)

    def put_with_corrected_times(self, table: str, row: Any) -> None:
        """Replace a row of any table by one that differs only in its timestamps, on which no index depends."""
        if table == "cluster":
            self.put_cluster(row)
            return
        match row:
            case App(name=owner) | Job(name=owner) | Task(app=owner) | Run(owner=owner):
                self.touched_apps.add(owner)
        self._put_row_and_index(table, getattr(row, TABLES[table].key), row)

    def put_cluster(self, cluster: Cluster) -> None:
        self.written["cluster", ""] = None
        self.state = msgspec.structs.replace(self.state, cluster=cluster)

    def put_node(self, node: Node) -> None:
        if node.id in self.state.removed_nodes:
            self._delete("removed_nodes", node.id)
        self._put_row_and_index("nodes", node.id, node)

    def delete_node(self, node_id: str) -> None:
        """Delete a node, and leave a tombstone.

        The tombstone stays until a node with that id is added again, or until it is older than any certificate.
        """
        for old in [r.id for r in self.state.removed_nodes.values() if r.removed_at_s <= self.time_s - TOMBSTONE_S]:
            self._delete("removed_nodes", old)
        self._put_row_and_index("removed_nodes", node_id, RemovedNode(node_id, self.time_s))
        self._delete("nodes", node_id)

    def put_task(self, task: Task) -> None:
        self.touched_apps.add(task.app)
        state = self.state
        old = state.tasks.get(task.id)
        changes: dict[str, Any] = {}
        if old is None:
            changes["task_ids_by_app"] = _add_to_index(state.task_ids_by_app, task.app, task.id)
        if (
            old is None
            or old.node_id != task.node_id
            or old.is_finished_job_attempt is not task.is_finished_job_attempt
            or (task.node_id is None and task.status.final)
            or old.failover_from != task.failover_from  # The scheduler runs again when the index is a new object.
        ):
            if old is not None:
                changes |= self._unindex_task_placement(old)
            index = _choose_task_placement_index(task)
            known = changes.get(index, getattr(state, index))
            if task.node_id is not None:
                changes[index] = _add_to_index(known, task.node_id, task.id)
            elif not task.status.final:
                changes[index] = known.set(task.id, None)
        self._put_row_and_index("tasks", task.id, task, **changes)
        database = state.databases.get(task.app)
        if database is None or (stream := database.stream) is None:
            return
        if may_commit_unreplicated(self.state, database, task):
            self.put(msgspec.structs.replace(database, stream=None))
        elif stream.is_confirmed and invalidates_wal_stream(self.state, database, task):
            self.put(msgspec.structs.replace(database, stream=msgspec.structs.replace(stream, is_confirmed=False)))

    def _unindex_task_placement(self, task: Task) -> dict[str, Any]:
        """Return the placement index that lists the task, updated to omit it, as {field name: index}."""
        index = _choose_task_placement_index(task)
        known = getattr(self.state, index)
        if task.node_id is None:
            return {} if task.status.final else {index: known.delete(task.id)}
        return {index: _remove_from_index(known, task.node_id, task.id)}

    def delete_task(self, task: Task) -> None:
        self.touched_apps.add(task.app)
        self._delete(
            "tasks",
            task.id,
            task_ids_by_app=_remove_from_index(self.state.task_ids_by_app, task.app, task.id),
            **self._unindex_task_placement(task),
        )
        if task.id in self.state.moves:
            self._delete("moves", task.id)
        if task.id in self.state.task_volumes:
            self._delete("task_volumes", task.id)
        self._delete_spec_if_unused(task.app, task.revision)

    def put_app(self, app: App) -> None:
        """Store `app`, and update the indexes and rows that derive from it."""
        self.touched_apps.add(app.name)
        old = self.state.apps.get(app.name)
        if old is None and self.state.feature_level >= EARLIER_DEPLOYMENTS:
            for each in self.state.list_deployments(app.name):
                self._put_row_and_index("deployments", each.id, msgspec.structs.replace(each, is_of_earlier_app=True))
        changing = self.state.changing_apps
        if app.rollout or app.standby:
            changing = changing.set(app.name, None)
        elif app.name in changing:
            changing = changing.delete(app.name)
        by_service = self.state.apps_by_service
        before, after = () if old is None else old.service_names, app.service_names
        if before != after:
            for service in before:
                by_service = _remove_from_index(by_service, service, app.name)
            for service in after:
                by_service = _add_to_index(by_service, service, app.name)
        published = self._index_ports(app.name, None if old is None else old.spec, app.spec)
        routed = self._index_domains(app.name, frozenset() if old is None else old.spec.domains, app.spec.domains)
        self._index_completion_waits((app.name, 0), None if old is None else old.spec, app.spec)
        self._put_row_and_index(
            "apps", app.name, app, apps_by_service=by_service, changing_apps=changing, **published, **routed
        )
        if old is None or before != after or old.spec.networks != app.spec.networks:
            changed = list_network_names(None if old is None else old.spec) ^ list_network_names(app.spec)
            self._update_name_claims(app.spec.namespace, changed)
        if old is not None and old.spec.replicas != app.spec.replicas and not app.spec.is_global:
            self._record_replica_count_before_stop(app, old.spec.replicas)
        if app.spec.image_updates is None:
            self._delete_image_update_check(app)
        elif app.name not in self.state.image_checks:
            self.put(ImageCheck(app=app.name))
        database = self.state.databases.get(app.name)
        if app.spec.database is not None and database is None:
            self.put(Database(app=app.name, namespace=app.spec.namespace))
        elif app.spec.database is None and database is not None and database.data is None:
            self.delete(Database, app.name)

    def _update_name_claims(self, namespace: str, changed: Iterable[tuple[str, str]]) -> None:
        """Update the claims for the (network, name) pairs that one of a namespace's apps has gained or lost."""
        for network, name in sorted(changed):
            key = make_claim_id(namespace, network, name)
            if not has_name(self.state, namespace, network, name):
                self._drop_name_claim(key)
            elif (had := has_name(self.before, namespace, network, name)) or is_network_shared(
                self.state, network, namespace
            ):
                self._claim_name(key, had=had)

    def _claim_name(self, key: str, *, had: bool) -> None:
        """Store a claim. A name that the namespace `had` before this entry keeps its age, as through a restore."""
        claim = self.before.name_claims.get(key) if had else NameClaim(id=key, index=self.moment_index)
        if claim is not None and key not in self.state.name_claims and self.state.feature_level >= NAME_CLAIMS:
            self.put(claim)

    def _drop_name_claim(self, key: str) -> None:
        if key in self.state.name_claims:
            self.delete(NameClaim, key)

    def _delete_image_update_check(self, app: App) -> None:
        if app.name in self.state.image_checks:
            self.delete(ImageCheck, app.name)

    def _record_replica_count_before_stop(self, app: App, previous_replicas: int) -> None:
        """Store an app's previous replica count when it is scaled to zero.

        The record is deleted when the app is scaled up.
        """
        if not app.spec.replicas and self.state.feature_level >= ENDING_APPS:
            deployment = self.state.find_active_deployment(app)
            by_spec = deployment is not None and not deployment.replicas and not rolls_back_to_stopped(self.state, app)
            self.put(StoppedApp(app=app.name, replicas=previous_replicas, by_spec=by_spec))
        elif app.name in self.state.stopped_apps:
            self.delete(StoppedApp, app.name)

    def _index_ports(self, app: str, before: AppSpec | None, after: AppSpec | None) -> dict[str, Any]:
        """Return the published port indexes, updated for a change of `app`'s spec from `before` to `after`."""
        if ([] if before is None else before.ports) == ([] if after is None else after.ports):
            return {}
        old, new = ({} if spec is None else spec.published_addresses for spec in (before, after))
        if old == new:
            return {}
        everywhere, at_address = self.state.app_by_host_port, self.state.apps_by_host_address
        for key, addresses in old.items():
            for address in () if new.get(key) == addresses else addresses:
                if address:
                    at_address = _remove_from_index(at_address, key, address)
                else:
                    everywhere = everywhere.delete(key)
        for key, addresses in new.items():
            for address in () if old.get(key) == addresses else addresses:
                if address:
                    at_address = at_address.set(key, at_address.get(key, EMPTY).set(address, app))
                else:
                    everywhere = everywhere.set(key, app)
        return {"app_by_host_port": everywhere, "apps_by_host_address": at_address}

    def _index_domains(self, app: str, before: frozenset[str], after: frozenset[str] = frozenset()) -> dict[str, Any]:
        """Return the domain index, updated for a change of `app`'s domains from `before` to `after`."""
        if before == after:
            return {}
        by_domain = self.state.apps_by_domain
        for domain in before - after:
            by_domain = _remove_from_index(by_domain, domain, app)
        for domain in after - before:
            by_domain = _add_to_index(by_domain, domain, app)
        return {"apps_by_domain": by_domain}

    def _index_completion_waits(self, key: tuple[str, int], before: AppSpec | None, after: AppSpec | None) -> None:
        """Update the index from each app to the specs that wait for it to complete.

        Call this after the spec at `key` has changed.
        """
        old, new = list_apps_to_complete_first(before), list_apps_to_complete_first(after)
        if old == new:
            return
        index = self.state.specs_by_awaited_app
        for app in old - new:
            rest = index[app].delete(key)
            index = index.set(app, rest) if rest else index.delete(app)
        for app in new - old:
            index = index.set(app, index.get(app, EMPTY).set(key, None))
        self.state = msgspec.structs.replace(self.state, specs_by_awaited_app=index)

    def put_spec(self, spec: AppSpec) -> int:
        """Store `spec` for tasks to refer to, and return its revision, which is the log index.

        If one entry stores several specs of an app, the later ones get negative revisions, which cannot collide with a
        log index.
        """
        revision, number = self.index, 0
        while (spec.name, revision) in self.state.specs:
            number += 1
            revision = -(self.index * 64 + number)
        self._index_completion_waits((spec.name, revision), None, spec)
        self._put_row_and_index("specs", (spec.name, revision), spec)
        return revision

    def replace_stored_spec(self, revision: int, spec: AppSpec) -> None:
        """Replace the spec stored at `revision`. The new spec must not differ in anything that affects containers."""
        self._index_completion_waits((spec.name, revision), self.state.specs.get((spec.name, revision)), spec)
        self._put_row_and_index("specs", (spec.name, revision), spec)

    def delete_unused_specs(self, app: str, revisions: Iterable[int]) -> None:
        for revision in revisions:
            if (app, revision) in self.state.specs:
                self._delete_spec_if_unused(app, revision)

    def delete_app(self, app: App) -> None:
        self.touched_apps.add(app.name)
        changing = self.state.changing_apps
        if app.name in changing:
            changing = changing.delete(app.name)
        by_service = self.state.apps_by_service
        for service in app.service_names:
            by_service = _remove_from_index(by_service, service, app.name)
        published = self._index_ports(app.name, app.spec, None)
        routed = self._index_domains(app.name, app.spec.domains)
        self._index_completion_waits((app.name, 0), app.spec, None)
        self._delete("apps", app.name, apps_by_service=by_service, changing_apps=changing, **published, **routed)
        self._update_name_claims(app.spec.namespace, list_network_names(app.spec))
        if app.name in self.state.stopped_apps:
            self.delete(StoppedApp, app.name)
        if app.name in self.state.observed_ports:
            self.delete(ObservedPorts, app.name)
        self._delete_image_update_check(app)
        if app.name in self.state.image_rollbacks:
            self.delete(RolledBackImages, app.name)
        for name, revision in self.state.find(secondary_indexes.SPECS_BY_OWNER, app.name):
            self._delete_spec_if_unused(name, revision)

    def _delete_spec_if_unused(self, app: str, revision: int) -> None:
        current = self.state.apps.get(app)
        if current is not None and self._is_revision_referenced(current, revision):
            return
        job = self.state.jobs.get(app)
        if (job is not None and job.revision == revision) or self._has_run_at_revision(app, revision):
            return
        if all(self.state.tasks[i].revision != revision for i in self.state.task_ids_by_app.get(app, EMPTY)):
            self._index_completion_waits((app, revision), self.state.specs.get((app, revision)), None)
            self._delete("specs", (app, revision))

    def _is_revision_referenced(self, app: App, revision: int) -> bool:
        if revision == app.revision or any(entry.revision == revision for entry in app.history):
            return True
        if app.standby is not None and app.standby.revision == revision:
            return True
        deployment = self.state.find_active_deployment(app)
        return deployment is not None and revision in (deployment.old_revision, *deployment.new_revisions)

    def _has_run_at_revision(self, owner: str, revision: int) -> bool:
        return any(self.state.runs[i].revision == revision for i in self.state.run_ids_by_owner.get(owner, EMPTY))

    def put_job(self, job: Job) -> None:
        self.touched_apps.add(job.name)
        self._put_row_and_index("jobs", job.name, job)

    def delete_job(self, job: Job) -> None:
        self.touched_apps.add(job.name)
        self._delete("jobs", job.name)
        self.delete_unused_specs(job.name, [job.revision])

    def put_run(self, run: Run) -> None:
        self.touched_apps.add(run.owner)
        by_owner = self.state.run_ids_by_owner
        if run.id not in self.state.runs:
            by_owner = _add_to_index(by_owner, run.owner, run.id)
        self._put_row_and_index("runs", run.id, run, run_ids_by_owner=by_owner)

    def delete_run(self, run: Run) -> None:
        self.touched_apps.add(run.owner)
        by_owner = _remove_from_index(self.state.run_ids_by_owner, run.owner, run.id)
        self._delete("runs", run.id, run_ids_by_owner=by_owner)
        self.delete_unused_specs(run.owner, [run.revision])

    def put_deployment(self, deployment: Deployment) -> None:
        """Store a deployment, and prune the oldest finished ones beyond `MAX_FINISHED_DEPLOYMENTS`."""
        self._put_row_and_index("deployments", deployment.id, deployment)
        finished = self.state.get_indexed_keys(secondary_indexes.DEPLOYMENTS_BY_END, True)
        if (excess := len(finished) - MAX_FINISHED_DEPLOYMENTS) > 0:
            rows = self.state.deployments
            ages = ((rows[key].created_index, rows[key].created_at_s, key) for key in finished)
            for *_, key in nsmallest(excess, ages):
                self._delete("deployments", key)

    def put_service(self, service: Service) -> None:
        if service.name not in self.state.services:
            self._claim_name_without_network(service)
        by_port, by_address = self._unindex_service(service.name)
        for key in service.host_ports:
            by_port = by_port.set(key, service.name)
        if service.virtual_ip:
            by_address = by_address.set(service.virtual_ip, service.name)
        indexes = {"service_by_host_port": by_port, "service_by_address": by_address}
        self._put_row_and_index("services", service.name, service, **indexes)

    def delete_service(self, service: Service) -> None:
        by_port, by_address = self._unindex_service(service.name)
        indexes = {"service_by_host_port": by_port, "service_by_address": by_address}
        self._delete("services", service.name, **indexes)
        self._drop_name_claim(make_claim_id(service.namespace, "", strip_namespace(service.name)))

    def _claim_name_without_network(self, service: Service) -> None:
        """Store the claim of a new service that is on no network, since its namespace's neighbours resolve it too."""
        name, apps = strip_namespace(service.name), self.state.apps_by_service.get(service.name, ())
        if is_service_name_in_use(self.state, name) and not any(self.state.apps[each].spec.networks for each in apps):
            self._claim_name(make_claim_id(service.namespace, "", name), had=service.name in self.before.services)

    def _unindex_service(self, name: str) -> tuple[Map[tuple[int, str], str], Map[str, str]]:
        by_port, by_address = self.state.service_by_host_port, self.state.service_by_address
        old = self.state.services.get(name)
        if old is None:
            return by_port, by_address
        for key in old.host_ports:
            by_port = by_port.delete(key)
        return by_port, by_address.delete(old.virtual_ip) if old.virtual_ip else by_address

    def put_volume_group(self, group: VolumeGroup) -> None:
        """Store `group`. To give a group other volumes, delete it first."""
        by_volume = self.state.group_by_volume
        if group.id not in self.state.volume_groups:
            by_volume = by_volume.update(dict.fromkeys(group.keys, group.id))
        self._put_row_and_index("volume_groups", group.id, group, group_by_volume=by_volume)

    def delete_volume_group(self, group: VolumeGroup) -> None:
        by_volume = self.state.group_by_volume
        for name in group.keys:
            by_volume = by_volume.delete(name)
        self._delete("volume_groups", group.id, group_by_volume=by_volume)

    def put_tenant(self, tenant: Tenant) -> None:
        self._put_row_and_index(
            "tenants",
            tenant.id,
            tenant,
            tenant_by_namespace=self._unindex_tenant(tenant.id).update(dict.fromkeys(tenant.namespaces, tenant.id)),
        )

    def delete_tenant(self, tenant: Tenant) -> None:
        self._delete("tenants", tenant.id, tenant_by_namespace=self._unindex_tenant(tenant.id))

    def _unindex_tenant(self, tenant_id: str) -> Map[str, str]:
        by_namespace = self.state.tenant_by_namespace
        old = self.state.tenants.get(tenant_id)
        for namespace in () if old is None else old.namespaces:
            by_namespace = by_namespace.delete(namespace)
        return by_namespace

    def update_quota_usage(self) -> Steps[None]:
        """Update the quota usage index, in one pass for everything that the draft has written."""
        rows = frozenset(list_quota_affected_rows(self.before, self.state, self.written))
        if rows and (changed := (yield from compute_changed_usage(self.before, self.state, rows))):
            self.recounted = frozenset(changed)
            use = self.before.use_by_namespace.update(changed)
            for namespace in [name for name, amount in changed.items() if amount == NO_USAGE]:
                use = use.delete(namespace)
            self.state = msgspec.structs.replace(self.state, use_by_namespace=use)

    def put_revoked_token(self, token: RevokedToken, *, keeps_expired: bool = False) -> None:
        tokens = () if keeps_expired else self.state.revoked_tokens.values()
        for old in [t.id for t in tokens if t.expires_at_s <= self.time_s]:
            self._delete("revoked_tokens", old)
        self._put_row_and_index("revoked_tokens", token.id, token)

    def add_audit_note(self, note: AuditNote) -> None:
        """Append a record to the audit log, dropping the oldest one if the log is full."""
        number = self.state.next_audit_number
        fields = {name: getattr(note, name) for name in AuditNote.__struct_fields__}
        record = AuditRecord(number=number, index=self.index, **fields)
        self._put_row_and_index("audit", number, record, next_audit_number=number + 1)
        if number - MAX_AUDIT_RECORDS in self.state.audit:
            self._delete("audit", number - MAX_AUDIT_RECORDS)

    def put_new_user(self, user: User) -> None:
        """Store a new user, and forget the idempotency keys of a deleted user with the same ID."""
        self.put(user)
        if self.state.feature_level >= FRESH_IDEMPOTENCY_KEYS:
            prefix = scope_idempotency_key(user.id, "")
            for table in ("once", "responses"):
                for key in sorted(key for key in getattr(self.state, table) if key.startswith(prefix)):
                    self._delete(table, key)

    def put_idempotency_record(self, record: OnceRecord) -> None:
        """Remember an idempotency key, and forget the older half if there are too many."""
        known = self.state.once
        if len(known) >= MAX_IDEMPOTENCY_KEYS:
            for old in sorted(known.values(), key=lambda r: (r.time_s, r.key))[: MAX_IDEMPOTENCY_KEYS // 2]:
                self._delete("once", old.key)
        self._put_row_and_index("once", record.key, record)

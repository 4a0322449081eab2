"""The replicated cluster state: immutable tables, their indexes, and common queries on them.

A State never changes. Applying an entry makes a new one, which shares nearly all data with the old one (see
persistent_map.py). So a reader can keep a State for any time, and a worker thread can encode a snapshot while further
entries are applied.
"""

from collections.abc import Collection, Hashable, Iterable, Iterator
from typing import Annotated, Any

from msgspec import Struct
from msgspec.structs import astuple

from consensus.model.access import Group, OwnRole
from consensus.model.alert import Alert, AlertKind
from consensus.model.alert_receiver import AlertReceiver, SentAlert, Silence
from consensus.model.anonymous_volume import AppVolumes, TaskVolumes, VolumeAdoption, add_anonymous_mounts
from consensus.model.app import App, ObservedPorts, StoppedApp
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.audit import AuditRecord, ExportMark
from consensus.model.backup import BackupSchedule
from consensus.model.backup_policy import POLICY_ID, BackupPolicy, StackBackup
from consensus.model.catalog_source import CatalogSource
from consensus.model.certificate import AcmeAccount, Certificate
from consensus.model.clone import Clone
from consensus.model.cloud_machine import CloudMachine
from consensus.model.cloud_provider import CloudProvider
from consensus.model.cluster import Cluster
from consensus.model.cluster_image import ClusterImage, ImageVersion, find_image_version, make_cluster_image_key
from consensus.model.config_file import ConfigFile, ConfigVersion
from consensus.model.data_transfer import DataTransfer
from consensus.model.database import Database
from consensus.model.deployment import Deployment, compute_replicas_per_revision
from consensus.model.domain_health import DomainHealth
from consensus.model.feature_level_upgrade import Upgrade
from consensus.model.floating_address import FloatingAddress
from consensus.model.host_path_home import HostPathHome
from consensus.model.image import get_digest_from_reference
from consensus.model.image_scan import ImageScan
from consensus.model.image_update import ImageCheck, RolledBackImages
from consensus.model.job import Job
from consensus.model.job_run import Run
from consensus.model.join_token import JoinToken
from consensus.model.login_provider import LoginProvider, ProviderUser
from consensus.model.name_change import NameChange
from consensus.model.name_claim import NameClaim
from consensus.model.namespace import qualify_name, strip_namespace
from consensus.model.namespace_ownership import NamespaceOwnerships, RetainedRow
from consensus.model.network_isolation import Isolation
from consensus.model.network_policy import NetworkPolicy, Selector
from consensus.model.node import ConditionKind, Node, RemovedNode
from consensus.model.node_pool import NodePool, NodePoolReport
from consensus.model.operation import Operation
from consensus.model.ownership import Ownership
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import PipelineNotice, PipelineRun
from consensus.model.pre_update_snapshot import UpdateSnapshots
from consensus.model.preview import PREVIEW_LABEL, Preview
from consensus.model.priority import BUILT_IN, DEFAULT, PriorityClass
from consensus.model.published_port import PublishedPort
from consensus.model.replica_move import Move
from consensus.model.request_origin import OnceRecord, StoredResponse
from consensus.model.restore import Restore
from consensus.model.rolling_reboot import RebootRun
from consensus.model.second_factor import SecondFactor
from consensus.model.secret import DataKey, Secret, SecretAccess, SecretVersion
from consensus.model.security_policy import SecurityPolicy
from consensus.model.service import Service
from consensus.model.setting import Setting
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.model.stack_deploy import MigrationStatus, StackDeploy
from consensus.model.stack_state import StackState
from consensus.model.task import Task, TaskState
from consensus.model.task_wait_reasons import AwaitsWriter
from consensus.model.tenant import RequestedResources, Tenant
from consensus.model.user import ApiKey, RevokedToken, User
from consensus.model.volume import Volume
from consensus.model.volume_copies import DiscardedCopy, KeptCopy, LiveCopy
from consensus.model.volume_group import DiscardedMirror, StoragePoolReport, VolumeGroup, VolumePolicy
from consensus.model.workload import has_untolerated_taint
from consensus.store import secondary_indexes
from consensus.store.anonymous_volumes import list_anonymous_mounts
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.table_declaration import TableDeclaration

Keys = Map[str, None]
_WithNamespace = (
    Deployment | Service | Volume | Secret | ConfigFile | ClusterImage | Pipeline | PipelineRun | Certificate | KeptCopy
)
_NONE: Keys = Map()
_NO_OWNERS: Map[str, str] = Map()
_KEEP_COMPLETED_LEVEL = 4
"""The feature level from which the record of a completed replica is kept after its node is removed.

It is defined here because `features` imports this module.
"""
_SAFE_RESTARTS = 7
_STACK_STATES = 7
_LATER_ROLLOUTS_ON_DRAINED_NODES = 9


def _get_own_namespace(_state: State, row: _WithNamespace) -> str:
    return row.namespace


def _get_spec_namespace(_state: State, row: App | Job) -> str:
    return row.spec.namespace


def _get_task_namespace(state: State, task: Task) -> str:
    return state.specs[task.app, task.revision].namespace


def _get_run_namespace(state: State, run: Run) -> str:
    return state.specs[run.owner, run.revision].namespace


class State(Struct, frozen=True, kw_only=True):
    """An immutable snapshot of the cluster: its tables, and the indexes that `Draft` maintains with them.

    Each table is declared once, by its `TableDeclaration` annotation. Snapshots, fingerprints, namespace lookups, and
    `Draft`'s `put` and `delete` all use these declarations (tables.py). Snapshots contain the tables in the order of
    these fields. A *task* is the record of one replica of an app, or of one attempt of a job.

    Attributes:
        specs: the spec of each app at each revision (log index) that a task, the app's history or a deployment uses.
        task_ids_by_node: the tasks that use a node's resources.
        ended_task_ids_by_node: finished job attempts, for which the node keeps only the logs.
        unplaced_task_ids: the tasks that need a node. Excludes completed replicas whose node was removed.
        changing_apps: the apps with a deployment in progress or with standby replicas.
        app_by_host_port: the app that publishes each (host port, protocol) on all addresses.
        apps_by_host_address: the apps that publish a (host port, protocol) on specific addresses, by address.
        specs_by_awaited_app: the keys of the specs that wait for an app to complete. Revision 0 stands for `App.spec`.
        use_by_namespace: the resource usage that counts against quotas; see quota_usage.py.
        found_by: the secondary indexes of secondary_indexes.py, which `find` queries.
    """

    cluster: Cluster | None = None
    nodes: Annotated[Map[str, Node], TableDeclaration(key="id", indexed=True)] = Map()
    removed_nodes: Annotated[Map[str, RemovedNode], TableDeclaration(key="id")] = Map()
    apps: Annotated[
        Map[str, App],
        TableDeclaration(key="name", lifetime="object", kind="app", namespace=_get_spec_namespace, indexed=True),
    ] = Map()
    tasks: Annotated[
        Map[str, Task],
        TableDeclaration(key="id", lifetime="record", kind="container", namespace=_get_task_namespace, indexed=True),
    ] = Map()
    services: Annotated[
        Map[str, Service],
        TableDeclaration(key="name", lifetime="object", kind="service", namespace=_get_own_namespace, indexed=True),
    ] = Map()
    volumes: Annotated[
        Map[str, Volume], TableDeclaration(key="name", lifetime="data", kind="volume", namespace=_get_own_namespace)
    ] = Map()
    users: Annotated[Map[str, User], TableDeclaration(key="id")] = Map()
    api_keys: Annotated[Map[str, ApiKey], TableDeclaration(key="id")] = Map()
    revoked_tokens: Annotated[Map[str, RevokedToken], TableDeclaration(key="id", indexed=True)] = Map()
    roles: Annotated[Map[str, OwnRole], TableDeclaration(key="name")] = Map()
    groups: Annotated[Map[str, Group], TableDeclaration(key="name")] = Map()
    alerts: Annotated[
        Map[str, Alert],
        TableDeclaration(key="id", lifetime="dependent", kind="alert", about=lambda alert: alert.resource),
    ] = Map()
    audit: Annotated[Map[int, AuditRecord], TableDeclaration(key="number", indexed=True)] = Map()
    once: Annotated[Map[str, OnceRecord], TableDeclaration(key="key", indexed=True)] = Map()
    deployments: Annotated[
        Map[str, Deployment],
        TableDeclaration(key="id", lifetime="record", kind="deployment", namespace=_get_own_namespace, indexed=True),
    ] = Map()
    priority_classes: Annotated[Map[str, PriorityClass], TableDeclaration(key="name")] = Map()
    network_policies: Annotated[Map[str, NetworkPolicy], TableDeclaration(key="name")] = Map()
    settings: Annotated[Map[str, Setting], TableDeclaration(key="key")] = Map()
    jobs: Annotated[
        Map[str, Job],
        TableDeclaration(key="name", lifetime="object", kind="job", namespace=_get_spec_namespace, indexed=True),
    ] = Map()
    runs: Annotated[
        Map[str, Run],
        TableDeclaration(key="id", lifetime="record", kind="run", namespace=_get_run_namespace, indexed=True),
    ] = Map()
    moves: Annotated[Map[str, Move], TableDeclaration(key="task_id")] = Map()
    backup_schedules: Annotated[
        Map[str, BackupSchedule],
        TableDeclaration(
            key="name",
            lifetime="object",
            kind="backup-schedule",
            about=lambda schedule: f"volume/{schedule.spec.volume}",
            level=2,
        ),
    ] = Map()
    secrets: Annotated[
        Map[str, Secret],
        TableDeclaration(key="name", lifetime="object", kind="secret", namespace=_get_own_namespace, level=3),
    ] = Map()
    secret_versions: Annotated[Map[str, SecretVersion], TableDeclaration(key="id", level=3)] = Map()
    secret_accesses: Annotated[Map[str, SecretAccess], TableDeclaration(key="secret", level=3)] = Map()
    data_keys: Annotated[Map[str, DataKey], TableDeclaration(key="id", level=3)] = Map()
    config_files: Annotated[
        Map[str, ConfigFile],
        TableDeclaration(key="name", lifetime="object", kind="config-file", namespace=_get_own_namespace, level=3),
    ] = Map()
    config_versions: Annotated[Map[str, ConfigVersion], TableDeclaration(key="id", level=3)] = Map()
    image_policies: Annotated[Map[str, SecurityPolicy], TableDeclaration(key="id", kind="security-policy", level=3)] = (
        Map()
    )
    image_scans: Annotated[Map[str, ImageScan], TableDeclaration(key="key", level=3)] = Map()
    cluster_images: Annotated[
        Map[str, ClusterImage], TableDeclaration(key="id", lifetime="image", namespace=_get_own_namespace, level=3)
    ] = Map()
    join_tokens: Annotated[Map[str, JoinToken], TableDeclaration(key="id", level=3)] = Map()
    tenants: Annotated[Map[str, Tenant], TableDeclaration(key="id", indexed=True, level=3)] = Map()
    pipelines: Annotated[
        Map[str, Pipeline],
        TableDeclaration(key="name", lifetime="object", kind="pipeline", namespace=_get_own_namespace, level=3),
    ] = Map()
    pipeline_runs: Annotated[
        Map[str, PipelineRun], TableDeclaration(key="id", lifetime="dependent", namespace=_get_own_namespace, level=3)
    ] = Map()
    pipeline_notices: Annotated[Map[str, PipelineNotice], TableDeclaration(key="id", level=3)] = Map()
    alert_receivers: Annotated[Map[str, AlertReceiver], TableDeclaration(key="name", level=3)] = Map()
    silences: Annotated[Map[str, Silence], TableDeclaration(key="name", level=3)] = Map()
    sent_alerts: Annotated[Map[str, SentAlert], TableDeclaration(key="id", level=3)] = Map()
    cloud_providers: Annotated[Map[str, CloudProvider], TableDeclaration(key="name", level=3)] = Map()
    cloud_machines: Annotated[Map[str, CloudMachine], TableDeclaration(key="name", kind="cloud-machine", level=3)] = (
        Map()
    )
    node_pools: Annotated[Map[str, NodePool], TableDeclaration(key="name", kind="node-pool", level=3)] = Map()
    pool_reports: Annotated[Map[str, NodePoolReport], TableDeclaration(key="name", level=3)] = Map()
    certificates: Annotated[
        Map[str, Certificate],
        TableDeclaration(key="name", lifetime="object", kind="certificate", namespace=_get_own_namespace, level=3),
    ] = Map()
    acme_accounts: Annotated[Map[str, AcmeAccount], TableDeclaration(key="directory", level=3)] = Map()
    stopped_apps: Annotated[Map[str, StoppedApp], TableDeclaration(key="app", level=4)] = Map()
    app_volumes: Annotated[Map[str, AppVolumes], TableDeclaration(key="app", level=4)] = Map()
    task_volumes: Annotated[Map[str, TaskVolumes], TableDeclaration(key="task_id", level=4)] = Map()
    volume_adoptions: Annotated[Map[str, VolumeAdoption], TableDeclaration(key="volume", level=4)] = Map()
    live_copies: Annotated[Map[str, LiveCopy], TableDeclaration(key="id", level=4)] = Map()
    kept_copies: Annotated[
        Map[str, KeptCopy],
        TableDeclaration(key="id", lifetime="data", kind="kept-copy", namespace=_get_own_namespace, level=4),
    ] = Map()
    discarded_copies: Annotated[Map[str, DiscardedCopy], TableDeclaration(key="id", level=4)] = Map()
    update_snapshots: Annotated[Map[str, UpdateSnapshots], TableDeclaration(key="volume", level=4)] = Map()
    volume_policies: Annotated[Map[str, VolumePolicy], TableDeclaration(key="volume", level=4)] = Map()
    volume_groups: Annotated[Map[str, VolumeGroup], TableDeclaration(key="id", indexed=True, level=4)] = Map()
    mirror_discards: Annotated[Map[str, DiscardedMirror], TableDeclaration(key="id", level=4)] = Map()
    storage_pools: Annotated[Map[str, StoragePoolReport], TableDeclaration(key="node_id", level=4)] = Map()
    login_providers: Annotated[Map[str, LoginProvider], TableDeclaration(key="name", level=4)] = Map()
    provider_users: Annotated[Map[str, ProviderUser], TableDeclaration(key="user_id", level=4)] = Map()
    second_factors: Annotated[Map[str, SecondFactor], TableDeclaration(key="user_id", level=4)] = Map()
    export_marks: Annotated[Map[str, ExportMark], TableDeclaration(key="name", level=4)] = Map()
    reboots: Annotated[Map[str, RebootRun], TableDeclaration(key="id", level=4)] = Map()
    addresses: Annotated[Map[str, FloatingAddress], TableDeclaration(key="address", kind="address", level=4)] = Map()
    image_checks: Annotated[Map[str, ImageCheck], TableDeclaration(key="app", level=4)] = Map()
    previews: Annotated[
        Map[str, Preview],
        TableDeclaration(key="id", lifetime="record", kind="preview", namespace=lambda _, row: row.stack, level=4),
    ] = Map()
    upgrades: Annotated[Map[str, Upgrade], TableDeclaration(key="level", level=4)] = Map()
    last_deploys: Annotated[Map[str, StackCheckpoint], TableDeclaration(key="stack", level=5)] = Map()
    ownerships: Annotated[Map[str, Ownership], TableDeclaration(key="id", level=5)] = Map()
    domain_health: Annotated[Map[str, DomainHealth], TableDeclaration(key="domain", level=5)] = Map()
    databases: Annotated[
        Map[str, Database], TableDeclaration(key="app", lifetime="dependent", namespace=_get_own_namespace, level=5)
    ] = Map()
    catalog_sources: Annotated[Map[str, CatalogSource], TableDeclaration(key="name", level=5)] = Map()
    clones: Annotated[
        Map[str, Clone], TableDeclaration(key="namespace", lifetime="dependent", namespace=_get_own_namespace, level=6)
    ] = Map()
    image_rollbacks: Annotated[Map[str, RolledBackImages], TableDeclaration(key="app", level=6)] = Map()
    backup_policies: Annotated[Map[str, BackupPolicy], TableDeclaration(key="id", level=6)] = Map()
    stack_backups: Annotated[
        Map[str, StackBackup],
        TableDeclaration(
            key="stack", lifetime="dependent", kind="stack-backup", namespace=lambda _, row: row.stack, level=6
        ),
    ] = Map()
    responses: Annotated[Map[str, StoredResponse], TableDeclaration(key="key", level=6)] = Map()
    restores: Annotated[Map[str, Restore], TableDeclaration(key="id", level=6)] = Map()
    stack_deploys: Annotated[Map[str, StackDeploy], TableDeclaration(key="id", level=6)] = Map()
    operations: Annotated[Map[str, Operation], TableDeclaration(key="id", level=7)] = Map()
    observed_ports: Annotated[Map[str, ObservedPorts], TableDeclaration(key="app", level=7)] = Map()
    stack_states: Annotated[Map[str, StackState], TableDeclaration(key="stack", level=7)] = Map()
    data_transfers: Annotated[Map[str, DataTransfer], TableDeclaration(key="task_id", level=8)] = Map()
    host_path_homes: Annotated[Map[str, HostPathHome], TableDeclaration(key="path", level=9)] = Map()
    name_changes: Annotated[Map[str, NameChange], TableDeclaration(key="id", level=9)] = Map()
    name_claims: Annotated[Map[str, NameClaim], TableDeclaration(key="id", level=9)] = Map()
    namespace_owners: Annotated[Map[str, NamespaceOwnerships], TableDeclaration(key="namespace", level=9)] = Map()
    retained_rows: Annotated[Map[str, RetainedRow], TableDeclaration(key="resource", level=9)] = Map()

    specs: Map[tuple[str, int], AppSpec] = Map()
    task_ids_by_app: Map[str, Keys] = Map()
    task_ids_by_node: Map[str, Keys] = Map()
    ended_task_ids_by_node: Map[str, Keys] = Map()
    unplaced_task_ids: Keys = Map()
    app_by_host_port: Map[tuple[int, str], str] = Map()
    apps_by_host_address: Map[tuple[int, str], Map[str, str]] = Map()
    apps_by_service: Map[str, Keys] = Map()
    apps_by_domain: Map[str, Keys] = Map()
    specs_by_awaited_app: Map[str, Map[tuple[str, int], None]] = Map()
    service_by_host_port: Map[tuple[int, str], str] = Map()
    service_by_address: Map[str, str] = Map()
    next_audit_number: int = 1
    changing_apps: Keys = Map()
    run_ids_by_owner: Map[str, Keys] = Map()
    tenant_by_namespace: Map[str, str] = Map()
    group_by_volume: Map[str, str] = Map()
    use_by_namespace: Map[str, RequestedResources] = Map()
    found_by: secondary_indexes.Lookups = Map()

    @property
    def feature_level(self) -> int:
        """The feature level that all nodes support."""
        return 1 if self.cluster is None else self.cluster.feature_level

    @property
    def is_restore_rehearsal(self) -> bool:
        return self.cluster is not None and self.cluster.rehearsal

    def find[K](self, lookup: secondary_indexes.SecondaryIndex[K], *terms: Hashable) -> list[K]:
        """Query a secondary index: return the sorted keys of the rows that match any of `terms`."""
        index = self.found_by.get(lookup.name, EMPTY)
        return sorted({key for term in terms for key in index.get(term, ())})

    def get_indexed_keys[K](self, lookup: secondary_indexes.SecondaryIndex[K], term: Hashable) -> Collection[K]:
        """Return the keys that a secondary index holds for `term`, unsorted and without copying them."""
        members: Collection[K] = self.found_by.get(lookup.name, EMPTY).get(term, ())
        return members

    def list_terms[K](self, lookup: secondary_indexes.SecondaryIndex[K]) -> Collection[Any]:
        """Return all terms in a secondary index, in no particular order."""
        return self.found_by.get(lookup.name, EMPTY)

    def find_rows_mounting(self, table: str, volumes: Iterable[str]) -> list[Any]:
        """Return the sorted keys of the rows that may mount any of these volumes or host paths.

        `table` is `apps`, `jobs` or `specs`. The result may include rows that do not mount them.
        """
        # Also try each prefix that ends before a dash: the mount `data` gives a replica the volume `data-2`.
        stems = (name[:end] for name in volumes for end, sign in enumerate(f"{name}-") if sign == "-")
        return self.find(secondary_indexes.BY_MOUNT[table], *stems)

    def select_fields(self, *fields: str) -> dict[str, object]:
        """Return the named fields, to pass to `StateMachine.wait_for_change` without pinning the whole state."""
        return {name: getattr(self, name) for name in fields}

    def list_app_tasks(self, app: str) -> list[Task]:
        """Return all tasks of `app`, including those that are being removed, by slot and age."""
        tasks = [self.tasks[task_id] for task_id in self.task_ids_by_app.get(app, _NONE)]
        return sorted(tasks, key=lambda task: (task.slot, task.created_at_s, task.id))

    def list_node_tasks(self, node_id: str) -> Iterator[Task]:
        """Yield the tasks placed on `node_id`, including ended attempts, in no particular order."""
        for index in (self.task_ids_by_node, self.ended_task_ids_by_node):
            yield from (self.tasks[task_id] for task_id in index.get(node_id, _NONE))

    @property
    def backup_policy(self) -> BackupPolicy | None:
        return self.backup_policies.get(POLICY_ID)

    @property
    def workload_names(self) -> frozenset[str]:
        """The names of everything that can have tasks: apps, jobs, and other owners of runs."""
        return frozenset((*self.apps, *self.jobs, *self.run_ids_by_owner))

    @property
    def task_owners(self) -> frozenset[str]:
        """The names in `workload_names`, plus those of deleted workloads that still have tasks."""
        return self.workload_names.union(self.task_ids_by_app)

    def list_runs(self, owner: str) -> list[Run]:
        """Return the runs of a job or another owner, the oldest first."""
        runs = (self.runs[run_id] for run_id in self.run_ids_by_owner.get(owner, _NONE))
        return sorted(runs, key=lambda run: (run.number, run.created_at_s, run.id))

    def list_run_tasks(self, run: Run) -> list[Task]:
        """Return all retained attempts of a run, sorted by slot and age."""
        return [task for task in self.list_app_tasks(run.owner) if task.run == run.id]

    def list_earlier_runs_active_tasks(self, run: Run) -> list[Task]:
        """Return the unfinished tasks of the same owner's earlier runs, including runs that were pruned."""
        earlier = (
            task for task in self.list_app_tasks(run.owner) if task.run != run.id and not task.is_finished_job_attempt
        )
        return [task for task in earlier if task.run not in self.runs or self.runs[task.run].number < run.number]

    def resolve_task_spec(self, task: Task) -> AppSpec:
        """Return the task's effective spec, with its tenant's defaults and its per-replica and anonymous volumes."""
        spec = self.apply_tenant_defaults(self.specs[task.app, task.revision])
        if (task.app in self.app_volumes or task.id in self.task_volumes) and (
            mounts := list_anonymous_mounts(self, task)
        ):
            spec = add_anonymous_mounts(spec, mounts)
        return spec.resolve_for_replica(task.slot) if spec.volumes or spec.sidecars or spec.init_containers else spec

    def find_preview_tenant(self, preview: Preview) -> Tenant | None:
        """Return the tenant created for `preview`, or None if an admin has removed the namespace from it."""
        tenant = self.find_tenant(preview.id)
        is_own = tenant is not None and tenant.id == preview.id and tenant.labels.get(PREVIEW_LABEL) == preview.stack
        return tenant if is_own else None

    def find_registry_image(self, image: str, namespace: str) -> ImageVersion | None:
        """Return the version of `image` that the cluster's own registry holds for `namespace`, or None."""
        if not self.cluster_images:
            return None
        row, digest = (
            self.cluster_images.get(make_cluster_image_key(namespace, image)),
            get_digest_from_reference(image),
        )
        if not digest:
            return None if row is None else row.current
        if row is not None and (version := row.version(digest)) is not None:
            return version
        keys = self.find(secondary_indexes.IMAGES_BY_DIGEST, (namespace, digest))
        return find_image_version(map(self.cluster_images.__getitem__, keys), image)

    def are_credentials_revoked(self, user_id: str, *, key_id: str, credentials_version: int) -> bool:
        """Return whether previously valid credentials have been revoked.

        Checks the API key if `key_id` is given, and otherwise that version of the user's password and tokens. Returns
        False if neither is given. The keys of a login provider's user count as revoked while that user is suspended.
        """
        if key_id:
            account = self.provider_users.get(user_id)
            return key_id not in self.api_keys or (account is not None and account.is_suspended)
        user = self.users.get(user_id)
        return credentials_version != 0 and (user is None or user.credentials_version != credentials_version)

    def is_pipeline_attempt_running(self, run_id: str, attempt: int) -> bool:
        """Return whether a pipeline run is in progress, and has not been reassigned since that attempt."""
        run = self.pipeline_runs.get(run_id)
        return run is not None and not run.status.ended and run.attempt == attempt

    def find_user(self, username: str) -> User | None:
        return next((self.users[key] for key in self.find(secondary_indexes.USERS_BY_NAME, username)), None)

    def apply_tenant_defaults(self, spec: AppSpec) -> AppSpec:
        """Return `spec` with its tenant's default resources filled in for containers that request none."""
        tenant = self._find_hosting_tenant(spec.namespace) if self.tenants else None
        return spec if tenant is None else tenant.defaults.apply_to_spec(spec)

    def find_tenant(self, namespace: str | None) -> Tenant | None:
        """Return the tenant to which `namespace` belongs."""
        return self.tenants.get(self.tenant_by_namespace.get(namespace or "", ""))

    def find_network_isolation(self, spec: AppSpec) -> Isolation | None:
        """Return the network isolation rules for the replicas of `spec`, or None if they use host networking."""
        tenant = self.find_tenant(spec.namespace) if self.tenants else None
        own = spec.isolation
        if own is None:
            return None
        if self.clones and (clone := self.clones.get(spec.namespace)) is not None:
            own = own.confine_to_clone(clone.namespace, outbound=clone.outbound)
        elif tenant is not None and tenant.is_network_isolated:
            own = own.confine_to_tenant(tenant.id)
        return own.as_internal() if self.is_restore_rehearsal else own

    def is_namespace_isolated(self, namespace: str) -> bool:
        """Return whether containers of `namespace` must not reach containers of other namespaces."""
        tenant = self.find_tenant(namespace) if self.tenants else None
        return (tenant is not None and tenant.is_network_isolated) or (bool(self.clones) and namespace in self.clones)

    def is_restore_test_namespace(self, namespace: str) -> bool:
        clone = self.clones.get(namespace) if self.clones else None
        return clone is not None and clone.is_test

    def _find_hosting_tenant(self, namespace: str) -> Tenant | None:
        """Return the tenant whose nodes and default resources `namespace` uses.

        A restore test belongs to no tenant, but uses the tenant of the namespace whose backup it tests.
        """
        return self.find_tenant(
            self.clones[namespace].source if self.is_restore_test_namespace(namespace) else namespace
        )

    def is_namespace_suspended(self, namespace: str) -> bool:
        tenant = self.find_tenant(namespace) if self.tenants else None
        return tenant is not None and tenant.suspended

    def find_required_tenant_label(self, namespace: str) -> str | None:
        """Return the `TENANT_LABEL` value that a node needs to host `namespace`, or "" for shared nodes.

        Return None if there are no tenants, in which case the label is ignored.
        """
        if not self.tenants:
            return None
        tenant = self._find_hosting_tenant(namespace)
        return tenant.id if tenant is not None and tenant.isolation_level == "hard" else ""

    def list_per_node_volume_paths(self, spec: AppSpec) -> frozenset[str]:
        """Return the host directories of the spec's volumes that are not tied to one node."""
        volumes = (self.volumes.get(mount.name) for mount in spec.all_volume_mounts)
        return frozenset(volume.path for volume in volumes if volume and volume.path and volume.is_per_node)

    def is_outdated(self, task: Task) -> bool:
        """Return whether `task` must be replaced by a new replica.

        That is the case if:

        - the app was restarted after the task was created, or the task's revision is no longer desired;
        - the task is being moved;
        - its node is draining or evacuated, or has a NoExecute taint that the task does not tolerate;
        - its node is dedicated to another tenant, or its tenant has dedicated nodes elsewhere;
        - its node cannot run its image, or another program there uses a port that the task publishes;
        - it is not serving, and its node lacks a path that it mounts.

        The node-related reasons do not apply to a replica that has run to completion, or that
        `is_task_initializing_data`.
        """
        app = self.apps.get(task.app)
        if app is not None and (task.generation < app.generation or not self.is_revision_desired(app, task.revision)):
            return True
        if self.moves and self.is_task_moving(task.id):
            return True
        node = None if task.node_id is None else self.nodes.get(task.node_id)
        if node is None or self.is_permanently_finished(task):
            return False
        return self._must_task_leave_node(node, app, task) and not self.is_task_initializing_data(task)

    def _must_task_leave_node(self, node: Node, app: App | None, task: Task) -> bool:
        if app is not None and app.architectures and not node.facts.runs(app.architectures.get(task.revision, "")):
            return True
        if (
            node.taken_ports
            and not task.bound_to
            and self.resolve_task_spec(task).host_ports.intersection(node.taken_ports)
        ):
            return True
        if node.host_paths and not (task.bound_to or task.serving or self._node_has_mounted_paths(node, task)):
            return True
        if node.evacuated and self._moves_on_evacuation(node, task):
            return True
        if self.tenants and not node.is_dedicated_to_tenant(
            self.find_required_tenant_label(self.specs[task.app, task.revision].namespace)
        ):
            return True
        if not (node.draining or node.taints):
            return False
        drains = node.draining and not self._is_exempt_from_drain(node, app, task)
        return drains or has_untolerated_taint(node.taints, self.resolve_task_spec(task).tolerations, ("NoExecute",))

    def _is_exempt_from_drain(self, node: Node, app: App | None, task: Task) -> bool:
        """Return whether the task may stay on its draining node until an operation in progress has finished."""
        if app is None or app.name not in node.interrupted:
            return False
        has_served = task.serving_since_s is not None or task.first_served_at_s is not None
        return not has_served or self.is_rollout_ahead_of_drain(node, app, task)

    def is_rollout_ahead_of_drain(self, node: Node, app: App, task: Task) -> bool:
        """Return whether the app's rollout must finish before a drain of the node replaces the task.

        That is so if it began before the drain, or has had to start the task on that node. The rollout would otherwise
        not count a replica that serves, and roll it back.
        """
        if not app.rollout or app.name not in node.interrupted:
            return False
        if node.interrupted[app.name] == app.rollout:
            return True
        deployment = self.find_active_deployment(app)
        is_own = deployment is not None and not deployment.in_place and task.revision in deployment.new_revisions
        return is_own and self.feature_level >= _LATER_ROLLOUTS_ON_DRAINED_NODES

    def is_task_initializing_data(self, task: Task) -> bool:
        """Return whether the task is a stateful replica that has never been ready, and so must not be moved.

        Database entrypoints skip initialization once their first file exists, so an interrupted initialization is never
        completed. Any placed task counts, because its container may start at any moment. A failed task does not,
        because it has nothing to lose.
        """
        has_served = task.serving_since_s is not None or task.first_served_at_s is not None
        if (has_served and not self._is_database_not_listening(task)) or task.run or not task.wanted:
            return False
        node = self.nodes.get(task.node_id or "")
        if self.feature_level < _SAFE_RESTARTS or node is None or not node.tasks_count_as_alive or node.evacuated:
            return False
        statuses = (task.status, *task.containers.values())
        if task.status.state.terminal or any(
            each.state is TaskState.FAILED or each.keeps_crashing for each in statuses
        ):
            return False
        # The task cannot start while its predecessor runs, and stopping the predecessor may wait for the move.
        predecessor = self.tasks.get(task.waits_for.task_id) if isinstance(task.waits_for, AwaitsWriter) else None
        return not (predecessor is not None and predecessor.wanted) and bool(
            self.resolve_task_spec(task).sharing_by_writable_volume
        )

    def _is_database_not_listening(self, task: Task) -> bool:
        """Return whether a managed database has not yet listened on any TCP port, as while its init scripts run.

        It may already be marked ready, if its health check uses the Unix socket or the wait for its port has timed out.
        """
        if task.status.ports != () or task.status.restart_count:
            return False
        spec, observed = self.specs[task.app, task.revision], self.observed_ports.get(task.app)
        is_configured = any("listen_addresses" in word for word in (*(spec.command or ()), *(spec.args or ())))
        return spec.database is not None and not is_configured and not (observed is not None and observed.ports)

    def is_permanently_finished(self, task: Task) -> bool:
        """Return whether the task has finished permanently, and is kept only so that it is not run again.

        This applies to a completed replica, and to a stack's failed migration. Such a task does not hold up a drain,
        and outlives its node. Replicas of global apps are excluded, because they are removed with their node.
        """
        if not (task.status.final and task.wanted) or task.run or task.bound_to:
            return False
        if not (task.has_completed or self._is_failed_migration(task)):
            return False
        return self.feature_level >= _KEEP_COMPLETED_LEVEL and all(
            each.state.terminal for each in task.containers.values()
        )

    def _is_failed_migration(self, task: Task) -> bool:
        spec = self.specs[task.app, task.revision]
        if self.feature_level < _STACK_STATES or STACK_LABEL not in spec.labels or task.status.started_at_s is None:
            return False
        # After the services that waited for a new migration are rolled back, only the deploy still records that this
        # task was a migration.
        deploys = (
            self.stack_deploys[key] for key in self.get_indexed_keys(secondary_indexes.DEPLOYS_BY_STACK, spec.namespace)
        )
        results = (each.migrations.get(strip_namespace(task.app)) for each in deploys)
        has_failed = any(each is not None and each.status is MigrationStatus.FAILED for each in results)
        return has_failed or task.app in self.specs_by_awaited_app

    def list_tasks_to_drain(self, node_id: str) -> list[Task]:
        """Return the tasks that must leave a node before it is empty, in no particular order."""
        tasks = map(self.tasks.__getitem__, self.task_ids_by_node.get(node_id, _NONE))
        return [task for task in tasks if not self.is_permanently_finished(task)]

    def _node_has_mounted_paths(self, node: Node, task: Task) -> bool:
        spec = self.resolve_task_spec(task)
        return all(
            node.has_host_path(path, unless_known=True)
            for path in spec.host_paths | self.list_per_node_volume_paths(spec)
        )

    def _moves_on_evacuation(self, node: Node, task: Task) -> bool:
        """Return whether the task moves to another node when its node is evacuated.

        A task stays if its data is on the node, if it must not run twice, or if it has completed. A serving task only
        moves if the node's engine is unavailable.
        """
        spec = self.resolve_task_spec(task)
        if task.bound_to or spec.keep_lost or (task.has_completed and not task.run):
            return False
        if any(mount.name in self.volumes and self.volumes[mount.name].is_bound for mount in spec.all_volume_mounts):
            return False
        is_at_home = self.get_indexed_keys(secondary_indexes.HOMES_BY_PINNED_USER, (task.app, node.id))
        if is_at_home and spec.max_replicas <= 1 and (spec.host_paths or self.list_per_node_volume_paths(spec)):
            return False
        return not task.serving or node.condition(ConditionKind.ENGINE_UNAVAILABLE) is not None

    def is_task_moving(self, task_id: str) -> bool:
        """Return whether the task is being moved to another node."""
        move = self.moves.get(task_id)
        return move is not None and move.under_way

    def is_revision_desired(self, app: App, revision: int) -> bool:
        """Return whether the app should currently have replicas of `revision`."""
        if app.name not in self.changing_apps:
            return revision == app.revision
        if app.standby is not None and revision == app.standby.revision:
            return True
        return any(
            share.revision == revision for share in compute_replicas_per_revision(app, self.find_active_deployment(app))
        )

    def filters_packets(self, node_id: str) -> bool:
        """Return whether network policies apply to all packets of the node, because it is part of the overlay."""
        node = self.nodes.get(node_id)
        return node is not None and node.filters_packets

    def selector_matches_task(self, selector: Selector, task: Task) -> bool:
        """Return whether a network policy's selector matches the task."""
        spec = self.specs[task.app, task.revision]
        return selector.selects({"app": strip_namespace(task.app), **spec.labels}, spec.namespace)

    def list_workload_keys_by_name(self, name: str) -> set[str]:
        """Return candidate keys for the apps and jobs with this bare name, including deleted ones with tasks.

        The result may contain keys that do not exist.
        """
        return {name, *(owner for owner, _ in self.find(secondary_indexes.SPECS_BY_BARE_OWNER, name))}

    def find_workloads_by_labels(self, namespace: str, labels: Iterable[tuple[str, str]]) -> set[str]:
        """Return candidate keys for the apps and jobs of `namespace` that have a revision with all `labels`.

        The result is a superset, which the caller must filter.
        """
        groups = (self.get_indexed_keys(secondary_indexes.SPECS_BY_LABEL, (namespace, *label)) for label in labels)
        fewest = min(groups, key=len, default=self.get_indexed_keys(secondary_indexes.IN_NAMESPACE["specs"], namespace))
        return {owner for owner, _ in fewest}

    def list_tasks_matching_selector(self, selector: Selector) -> list[Task]:
        """Return the tasks that a network policy's selector matches, in no particular order."""
        namespace, app = selector.only_namespace, selector.labels.get("app")
        if namespace is None:
            owners = set(self.task_ids_by_app)
        else:
            owners = self.find_workloads_by_labels(namespace, selector.labels.items())
            # If a spec has no `app` label, the selector matches the app's name instead.
            owners.update(() if app is None else (app, qualify_name(namespace, app)))
        tasks = (self.tasks[task_id] for owner in owners for task_id in self.task_ids_by_app.get(owner, _NONE))
        return [task for task in tasks if self.selector_matches_task(selector, task)]

    def find_active_deployment(self, app: App) -> Deployment | None:
        """Return the app's running deployment, or None."""
        return self.deployments.get(app.rollout)

    def list_deployments(self, app: str) -> list[Deployment]:
        """Return the retained deployments of `app`, by id. Those of a deleted app count until its key is reused."""
        return [self.deployments[key] for key in self.find(secondary_indexes.DEPLOYMENTS_BY_APP, app)]

    def list_backup_schedules(self, volume: str) -> list[BackupSchedule]:
        """Return the backup schedules of `volume`, by name."""
        return [self.backup_schedules[key] for key in self.find(secondary_indexes.SCHEDULES_BY_VOLUME, volume)]

    def list_restores(self, stack: str) -> list[Restore]:
        """Return the retained restores of `stack`, the oldest first."""
        rows = (self.restores[key] for key in self.get_indexed_keys(secondary_indexes.RESTORES_BY_STACK, stack))
        return sorted(rows, key=lambda row: row.number)

    def list_alerts(self, kind: AlertKind) -> list[Alert]:
        """Return the alerts whose topic is of `kind`, by id."""
        return [self.alerts[key] for key in self.find(secondary_indexes.ALERTS_BY_KIND, kind)]

    def is_on_standby(self, task: Task) -> bool:
        """Return whether the task is a standby replica, which gets no traffic."""
        app = self.apps.get(task.app)
        return app is not None and app.standby is not None and app.standby.revision == task.revision

    def with_service_health(self, task: Task, service: str | None = None) -> Task:
        """Return the task with its health as seen by `service`, which defaults to the app's own service."""
        if task.status.service_health is None:
            return task
        app = self.apps.get(task.app)
        return task.with_health_for_service(
            "" if service is None or app is None or service == app.service_name else service
        )

    def takes_traffic(self, task: Task, service: str | None = None) -> bool:
        """Return whether the task receives requests for `service`, which defaults to the app's own service."""
        return self.serves(self.with_service_health(task, service)) and not self.is_on_standby(task)

    def serves(self, task: Task) -> bool:
        """Return whether the task can serve requests. A task on a lost node cannot, whatever its last status was."""
        if not task.serving:
            return False
        node = None if task.node_id is None else self.nodes.get(task.node_id)
        return node is not None and node.tasks_count_as_alive

    def find_app_publishing_port(self, port: PublishedPort, *, but: str = "") -> str | None:
        """Return the app, other than `but`, that publishes `port` or one that overlaps it.

        During a deployment, the ports of the old and the new spec count.
        """
        key = port.host_port, port.protocol
        if key in self.app_by_host_port:
            owner = self.app_by_host_port[key]
            return None if owner == but else owner
        by_address = self.apps_by_host_address.get(key, _NO_OWNERS)
        for address in (port.address,) if port.address else sorted(by_address):
            if by_address.get(address, but) != but:
                return by_address[address]
        for name, spec in self._list_specs_in_rollout(but):
            addresses = spec.published_addresses.get(key)
            if addresses and (not port.address or "" in addresses or port.address in addresses):
                return name
        return None

    def find_possibly_taken_ports(self, ports: Iterable[tuple[int, str]], *, but: str) -> set[tuple[int, str]]:
        """Return the entries of `ports` that a service, or an app other than `but`, may already publish.

        This is a fast pre-filter for thousands of ports. Only its results need to be checked with
        `find_app_publishing_port`.
        """
        wanted, owners = set(ports), self.app_by_host_port
        has_others = not set(map(owners.get, wanted)) <= {None, but}
        contested = {key for key in wanted if owners.get(key, but) != but} if has_others else set()
        for others in (self.apps_by_host_address, self.service_by_host_port):
            contested.update(filter(others.__contains__, wanted) if others else ())
        for _, spec in self._list_specs_in_rollout(but) if wanted else ():
            contested |= spec.published_addresses.keys() & wanted
        return contested

    def _list_specs_in_rollout(self, but: str) -> Iterator[tuple[str, AppSpec]]:
        """Yield (app name, spec) for the old and new specs of all deployments in progress, except app `but`'s."""
        for name in sorted(name for name in self.changing_apps if name != but):
            deployment = self.find_active_deployment(self.apps[name])
            # An in-place change frees the old ports immediately. Before level 5, it cannot change the ports.
            if deployment is None or (deployment.in_place and deployment.promoted and self.feature_level >= 5):
                continue
            for revision in (deployment.old_revision, *deployment.new_revisions):
                yield name, self.specs[name, revision]

    def map_priority_classes(self) -> dict[str, PriorityClass]:
        """Return all priority classes, including the built-in ones."""
        return {**BUILT_IN, **self.priority_classes}

    def priority(self, spec: AppSpec) -> int:
        """Return the scheduling priority of the spec's replicas. Higher values go first."""
        name = spec.priority_class or DEFAULT
        known = BUILT_IN.get(name) or self.priority_classes.get(name) or BUILT_IN[DEFAULT]
        return known.value

    def list_service_tasks(self, service: str) -> Iterator[Task]:
        for app in sorted(self.apps_by_service.get(service, _NONE)):
            yield from self.list_app_tasks(app)

    def list_tasks_mounting_volume(self, volume: str) -> list[Task]:
        """Return the tasks that mount `volume`."""
        specs = {key: self.specs[key] for key in self.find_rows_mounting("specs", [volume])}
        return [
            task
            for app in sorted({app for app, _ in specs})
            for task in self.list_app_tasks(app)
            if (spec := specs.get((task.app, task.revision))) is not None
            and any(mount.name == volume for mount in spec.resolve_for_replica(task.slot).all_volume_mounts)
        ] + self.list_tasks_claiming_volumes({volume})

    def list_tasks_claiming_volumes(self, volumes: Collection[str]) -> list[Task]:
        """Return the tasks that have claimed one of `volumes` as an anonymous volume, sorted by id."""
        return [self.tasks[task_id] for task_id in self.find(secondary_indexes.TASKS_BY_ANONYMOUS_VOLUME, *volumes)]


_ROWS_PER_CHUNK = 100
"""Rows freed per step: about 0.3 ms for large rows."""


def free_state_in_chunks(holder: list[State]) -> Iterator[None]:
    """Free a state incrementally, yielding after each chunk of rows. `holder` must hold its last reference.

    Freeing the whole state at once would block the event loop for 0.1 s with 10,000 apps.
    """
    tables = [*holder[0].found_by.values(), *(table for table in astuple(holder.pop()) if isinstance(table, Map))]
    while tables:
        table = tables.pop()
        rows: list[object] = list(table.values())
        yield
        del table
        yield
        while rows:
            del rows[-_ROWS_PER_CHUNK:]
            yield

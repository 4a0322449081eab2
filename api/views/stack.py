"""API views of stacks. A stack is the set of apps with the same ``hivemind.stack`` label.

A stack may also be deployed from a git repository.
"""

from collections.abc import Container, Mapping, Sequence
from functools import cached_property
from typing import Any

from msgspec import Struct, field

from api.interfaces.next_step import NextStep
from api.views.app import AppItem, make_app_item
from api.views.domain import make_route_url
from api.views.durable_responses import DurabilityView, make_durability_view
from api.views.job import JobItem, list_stack_jobs, make_job_item
from api.views.lazy_mapping import LazyMapping
from api.views.mount_locations import MountLocation, locate_mounts
from api.views.stack_deploy import StackDeploySummary, summarise_newest_deploy
from api.views.stack_drift import StackManualChange, StackUnapplied, describe_manual_changes, describe_unapplied_changes
from api.views.stack_failure_cause import StackFailureCause, describe_stack_failure_cause
from api.views.stack_git_source import StackSource, describe_git_source
from api.views.stack_next_steps import choose_stack_steps, explain_outage
from api.views.stack_summary import HEALTHY_APP_STATUSES, StackSummary, SummaryInputs, summarise_stack
from api.views.stack_topology import StackMember, describe_topology
from api.views.struct_fields import extract_struct_fields
from api.views.writable_layer_data import StackLayerData
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.job import Job
from consensus.model.moment import NEVER, Moment
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.stack_deploy import StackDeploy
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.queries.backups.data_protection import Protection, compute_protection_level
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_newest_settings_version, find_row_by_name
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.network.domain_health import describe_domain_problem, list_persistent_problems
from consensus.queries.rollouts.first_start import find_monitoring_end_s
from consensus.queries.stacks.pauses import list_paused_services
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

LABEL = "hivemind.stack"
"""The label that marks a stack's apps. Its value is the stack's name."""
FOLDER_LABEL = "hivemind.folder"
"""The label that marks volumes that were initialized from a Compose project's files."""


class StackItem(Struct, frozen=True, kw_only=True):
    """A stack. Its objects are in the namespace with the same name.

    Attributes:
        status: ``running`` if all apps are running or have completed successfully, and otherwise the status of the
            first app that is not. It is ``scaled_down`` if all apps are stopped, ``partly_stopped`` if some are, and
            ``degraded`` while responses on its domains fail or are slow. A git stack without apps is ``deploying``,
            ``failed`` or ``empty``, depending on its last run. A stack that has only settings is ``empty``. A stack
            that is adopting a Compose project is ``deploying`` or ``failed`` until it has apps.
        running_apps: the number of apps that are running or have completed successfully.
        failed_updates: the apps that the last deploy failed to update. They may still be running their old version.
        source: the git repository that the stack is deployed from, or null.
        urls: the URLs of up to ten of its routes, excluding redirects. Those without a path come first.
        message: why requests to its domains fail. Empty if they do not.
        protection: how all of its data is protected against the loss of a machine: ``none``, ``backups``, ``copies``
            (replication) or ``copies_and_backups``. It is ``stateless`` if the stack has no data on nodes.
        deployed_at: the start of the last deploy that changed its files, or created or updated an app.
        last_deploy: the newest deploy, or null if none is recorded.
        clone_of: if the stack is an isolated clone, the name of the original stack. Otherwise null.
        blocks_outbound: whether it is a clone whose containers cannot reach the internet, nodes or published ports.
        summary: an overall status and a one-sentence explanation, derived from the other fields and the history.
    """

    name: str
    apps: int
    running_apps: int
    status: str
    updated_at: str
    failed_updates: list[str] = field(default_factory=list)
    source: StackSource | None = None
    urls: list[str] = field(default_factory=list)
    message: str = ""
    protection: Protection = "stateless"
    deployed_at: str | None = None
    last_deploy: StackDeploySummary | None = None
    clone_of: str | None = None
    summary: StackSummary | None = None
    blocks_outbound: bool = False


class StackDetail(StackItem, frozen=True, kw_only=True):
    """The details of a stack, with its apps in order of name.

    Attributes:
        can_revert: whether its last deploy can be rolled back.
        deployment_ids: the newest deployment of each app since the files of the stack were last changed.
        watched_apps: the apps that the last deploy created, until they have run long enough to count as working.
        jobs: its jobs, such as the services with a schedule.
        durable_responses: whether HTTP responses currently wait until writes are replicated; null if no route has that
            option.
        unapplied: the commit, domains and settings that were requested, but are not applied to its services.
        manual_changes: how its services differ from its files and settings; empty until the stack is deployed by
            Hivemind 0.8.0 or later.
        topology: the dependencies, volumes and nodes of its apps and jobs.
        data_outside_volumes: the services with a database or uploads in their containers; null if it was not checked.
            Only `GET /stacks/{stack_name}` performs this check, and only for stacks without a compose file.
        cause: the root cause if its last deploy or build has failed; null while another deploy or build is in progress.
        paused: the apps and scheduled jobs that a user has stopped individually. Pushes, settings changes and rollbacks
            leave them stopped.
        mounts: the mounts of its apps and jobs, with the locations of their live files.
        outage: why its site, or a part of it, is not running; empty if it runs.
        next_steps: the steps that lead to a healthy stack, in order. Empty if it is healthy, or an operation is in
            progress.
    """

    services: list[AppItem]
    can_revert: bool = False
    deployment_ids: list[str] = field(default_factory=list)
    watched_apps: list[str] = field(default_factory=list)
    jobs: list[JobItem] = field(default_factory=list)
    durable_responses: DurabilityView | None = None
    unapplied: list[StackUnapplied] = field(default_factory=list)
    manual_changes: list[StackManualChange] = field(default_factory=list)
    data_outside_volumes: list[StackLayerData] | None = None
    cause: StackFailureCause | None = None
    topology: list[StackMember] = field(default_factory=list)
    paused: list[str] = field(default_factory=list)
    mounts: list[MountLocation] = field(default_factory=list)
    outage: str = ""
    next_steps: list[NextStep] = field(default_factory=list)


_MAX_URLS = 10
_MEMBER_LOOKUPS = (
    secondary_indexes.APPS_BY_STACK,
    secondary_indexes.JOBS_BY_STACK,
    secondary_indexes.GIT_STACKS,
    secondary_indexes.UNSWITCHED_ADOPTIONS,
)
_IN_PROGRESS_STATUSES = (DeploymentStatus.IN_PROGRESS, DeploymentStatus.PAUSED)


def list_stack_names(state: State) -> list[str]:
    names = {name for lookup in _MEMBER_LOOKUPS for name in state.list_terms(lookup)}
    return sorted(
        names.union(name for name in state.stack_states if name not in names and has_only_settings(state, name))
    )


def stack_has_workloads_or_source(state: State, stack: str) -> bool:
    """Return whether the stack has apps, jobs, a git repository, or an unfinished Compose project adoption."""
    return any(state.get_indexed_keys(lookup, stack) for lookup in _MEMBER_LOOKUPS)


def has_only_settings(state: State, stack: str) -> bool:
    """Return whether the stack has saved settings but was never deployed.

    Settings left behind by a deleted stack do not count.
    """
    return (
        stack in state.stack_states
        and not stack_has_workloads_or_source(state, stack)
        and bool(find_newest_settings_version(state, stack))
    )


def apps_by_stack(state: State) -> Mapping[str, Sequence[App]]:
    """Return the apps of each stack, keyed by stack name.

    An app's stack label is ignored unless the app is in the namespace of the same name as the stack. A stack can exist
    without apps: if it is deployed from a git repository (for example, before its first deploy), if it has only jobs or
    only settings, or if its adoption of a Compose project is in progress or has failed.
    """

    def find(name: str) -> list[App] | None:
        apps = [state.apps[key] for key in state.find(secondary_indexes.APPS_BY_STACK, name)]
        return apps if stack_has_workloads_or_source(state, name) or has_only_settings(state, name) else None

    return LazyMapping(find, lambda: list_stack_names(state))


def find_stack_files_secret(state: State, stack: str) -> Secret | None:
    """Return the secret that stores the files of the stack's last deploy, or None if that deploy had no files."""
    row = state.secrets.get(find_or_make_row_key(make_namespace_lookup(state, "secrets"), stack, LABEL))
    return None if row is None or row.labels.get(LABEL) != stack else row


def _list_last_deployments(state: State, apps: Sequence[App], stored: Moment) -> list[Deployment]:
    """Return each app's newest deployment, omitting those that predate the stack's current files (`stored`).

    The cutoff is needed because a deploy that reverts a failed change starts no deployment, but still clears the
    failure.
    """
    by_key = {app.name: app for app in apps}
    started = (
        each for key in by_key for each in state.list_deployments(key) if each.status is not DeploymentStatus.PENDING
    )
    # Below feature level 9, only their times identify the deployments of an earlier app with the same name.
    own = [each for each in started if each.created_index or each.created_at_s >= by_key[each.app].created_at_s]
    own.sort(key=lambda each: (each.created_index, each.created_at_s, each.status.active))
    newest = {each.app: each for each in own}

    def is_current(deployment: Deployment) -> bool:
        has_failed = deployment.id == by_key[deployment.app].failed_rollout
        if deployment.status is DeploymentStatus.FAILED and not has_failed:
            # The failure was dismissed, and the app has the new version. Only its replicas show whether that works.
            return False
        if not stored.is_after(deployment.creation) or deployment.status in _IN_PROGRESS_STATUSES:
            return True
        # A deploy does not interrupt a running deployment whose target also matches the new files.
        ended_later = deployment.completed_at_s is None or deployment.completed_at_s > stored.at_s
        return ended_later and has_failed

    return [each for _, each in sorted(newest.items()) if is_current(each)]


def _decide_stack_status(
    state: State, apps: Sequence[App], jobs: Sequence[Job], statuses: Sequence[str], *, has_trouble: bool
) -> str:
    """Combine the statuses of a stack's apps and jobs into the stack's status.

    An app with zero replicas in its Compose file is in its desired state. An app that a user has stopped is not.
    """
    if unwell := [each for each in statuses if each not in HEALTHY_APP_STATUSES]:
        return unwell[0]
    is_paused = any(job.is_paused for job in jobs)
    is_scheduled = any(job.spec.schedule and not job.spec.suspended for job in jobs)
    if ("scaled_down" in statuses or is_paused) and "running" not in statuses and not is_scheduled:
        return "scaled_down"
    if is_paused or any(app.name in state.stopped_apps for app in apps):
        return "partly_stopped"
    return "degraded" if has_trouble else "running"


class LazyStackView:
    """A lazy view of a stack that computes each `StackDetail` field on first use, to keep listings cheap.

    `shows_variables` and `shows_logs` say whether the client may see the names of the stack's variables, and its logs.
    `shows_nodes` says whether it may read nodes.
    """

    def __init__(
        self,
        state: State,
        name: str,
        apps: Sequence[App],
        now_s: float,
        deploy_watch_s: float = 0.0,
        *,
        shows_variables: bool = False,
        shows_logs: bool = False,
        shows_nodes: bool = False,
    ) -> None:
        self._shows_nodes = shows_nodes
        self._shows_variables, self._shows_logs = shows_variables, shows_logs
        self._state, self._apps, self._now_s, self._watch_s = state, apps, now_s, deploy_watch_s
        self._jobs = list_stack_jobs(state, name)
        self._members: list[App | Job] = [*apps, *self._jobs]
        checkpoint, clone = state.last_deploys.get(name) if self._members else None, state.clones.get(name)
        self._failure = None if checkpoint is None else checkpoint.failure
        self.name, self.apps = name, len(apps)
        # This is not in the cluster state. The route handler gets it from the nodes.
        self.data_outside_volumes = None
        self.can_revert = checkpoint is not None and not checkpoint.has_nothing_to_roll_back
        self.clone_of = None if clone is None else clone.source
        self.blocks_outbound = clone is not None and not clone.outbound

    def make_item(self, only: Container[str] | None = None) -> StackItem:
        """Return the stack as a list item. If `only` is given, all other fields are None and must not be read."""
        values: dict[str, Any] = {
            name: getattr(self, name) if only is None or name in only else None for name in StackItem.__struct_fields__
        }
        return StackItem(**values)

    def make_detail(self) -> StackDetail:
        return StackDetail(**extract_struct_fields(StackDetail, self))

    @property
    def can_change_with_time(self) -> bool:
        """Whether the list item can change without a state change, as it does while a deploy is in progress."""
        return bool(self._state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, self.name))

    @cached_property
    def source(self) -> StackSource | None:
        return describe_git_source(self._state, self.name, shows_logs=self._shows_logs)

    @cached_property
    def services(self) -> list[AppItem]:
        return [make_app_item(self._state, app) for app in self._apps]

    @cached_property
    def jobs(self) -> list[JobItem]:
        return [make_job_item(self._state, job) for job in self._jobs]

    @cached_property
    def topology(self) -> list[StackMember]:
        return describe_topology(self._state, self._members)

    @cached_property
    def mounts(self) -> list[MountLocation]:
        return locate_mounts(self._state, (each.spec for each in self._members), shows_nodes=self._shows_nodes)

    @cached_property
    def running_apps(self) -> int:
        return sum(service.status in ("running", "completed") for service in self.services)

    @cached_property
    def status(self) -> str:
        if self._members:
            statuses = [service.status for service in self.services]
            return _decide_stack_status(self._state, self._apps, self._jobs, statuses, has_trouble=bool(self.message))
        if self._unfinished_compose_adoption is not None:
            return "failed" if self._unfinished_compose_adoption.status.is_final else "deploying"
        run = None if self.source is None else self.source.last_run
        by_run = {"pending": "deploying", "running": "deploying", "failed": "failed"}
        return by_run.get("" if run is None else run.status, "empty")

    @cached_property
    def paused(self) -> list[str]:
        return list_paused_services(self._state, self.name)

    @cached_property
    def is_only_paused(self) -> bool:
        """Whether the stack has paused services, and no others that `stack start` would start."""
        if not self.paused:
            return False
        records = filter(None, (self._state.stopped_apps.get(app.name) for app in self._apps))
        stopped = [*(each.app for each in records if not each.by_spec), *(it.name for it in self._jobs if it.is_paused)]
        return set(self.paused).issuperset(map(strip_namespace, stopped))

    @cached_property
    def message(self) -> str:
        troubles = (each for app in self._apps for each in list_persistent_problems(self._state, app.name))
        return next((describe_domain_problem(*each) for each in troubles), "")

    @cached_property
    def updated_at(self) -> str:
        if self._members:
            return format_utc(max(each.updated_at_s for each in self._members))
        if self._unfinished_compose_adoption is not None:
            return format_utc(
                self._unfinished_compose_adoption.finished_at_s or self._unfinished_compose_adoption.step_at_s
            )
        state, name = self._state, self.name
        row = find_stack_pipeline(state, name) or find_row_by_name(state, "secrets", name, SETTINGS_SECRET)
        return format_utc(0.0 if row is None else row.updated_at_s)

    @cached_property
    def deployed_at(self) -> str | None:
        return format_utc(self._deployed_at_s) if self._members else None

    @cached_property
    def urls(self) -> list[str]:
        routes = (route for app in self._apps for route in app.spec.routes if route.redirect is None)
        roots_first = sorted(routes, key=lambda route: route.path != "/")
        return [make_route_url(self._state, route) for route in roots_first[:_MAX_URLS]]

    @cached_property
    def protection(self) -> Protection:
        return compute_protection_level(self._state, self._apps)

    @cached_property
    def deployment_ids(self) -> list[str]:
        return [each.id for each in self._latest_app_deployments]

    @cached_property
    def failed_updates(self) -> list[str]:
        failed = {strip_namespace(app.name) for app in self._apps if app.failed_rollout in self.deployment_ids}
        return sorted(failed.union(self._failure.names if self._failure else ()))

    @cached_property
    def watched_apps(self) -> list[str]:
        now_s, new = self._now_s, (app for app in self._apps if app.created_at_s >= self._deployed_at_s)
        return [
            strip_namespace(app.name)
            for app in new
            if now_s < find_monitoring_end_s(self._state, app, now_s, self._watch_s)
        ]

    @cached_property
    def last_deploy(self) -> StackDeploySummary | None:
        return summarise_newest_deploy(self._state, self.name, self._now_s, self._watch_s)

    @cached_property
    def durable_responses(self) -> DurabilityView | None:
        return make_durability_view(self._state, self.name) if self._members else None

    @cached_property
    def unapplied(self) -> list[StackUnapplied]:
        return describe_unapplied_changes(self._state, self.name, shows_variables=self._shows_variables)

    @cached_property
    def manual_changes(self) -> list[StackManualChange]:
        return describe_manual_changes(self._state, self.name, shows_variables=self._shows_variables)

    @cached_property
    def cause(self) -> StackFailureCause | None:
        return describe_stack_failure_cause(
            self._state, self.name, shows_logs=self._shows_logs, shows_variables=self._shows_variables
        )

    @cached_property
    def summary(self) -> StackSummary:
        return summarise_stack(self._state, self._summary_inputs, self._now_s, self._watch_s)

    @cached_property
    def next_steps(self) -> list[NextStep]:
        return choose_stack_steps(
            self._state, self._summary_inputs, shows_logs=self._shows_logs, shows_variables=self._shows_variables
        )

    @cached_property
    def outage(self) -> str:
        return explain_outage(self._state, self._summary_inputs)

    @cached_property
    def _summary_inputs(self) -> SummaryInputs:
        return SummaryInputs(**extract_struct_fields(SummaryInputs, self))

    @cached_property
    def _unfinished_compose_adoption(self) -> StackDeploy | None:
        keys = list(self._state.get_indexed_keys(secondary_indexes.UNSWITCHED_ADOPTIONS, self.name))
        return self._state.stack_deploys[keys[-1]] if keys else None

    @cached_property
    def _files_stored(self) -> Moment:
        if self._failure is not None:
            # A rollback stores the earlier files again, which must not hide the failure.
            return Moment(self._failure.began_at_s)
        files = find_stack_files_secret(self._state, self.name)
        if files is None:
            return NEVER
        version = self._state.secret_versions[make_version_row_key(files.name, files.version)]
        return Moment(files.updated_at_s, version.created_index)

    @cached_property
    def _latest_app_deployments(self) -> list[Deployment]:
        return _list_last_deployments(self._state, self._apps, self._files_stored)

    @cached_property
    def _deployed_at_s(self) -> float:
        rows: list[Deployment | App | Job] = [*self._latest_app_deployments, *self._members]
        return max(self._files_stored.at_s, *(each.created_at_s for each in rows))

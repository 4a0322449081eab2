"""Stacks, which are the apps with the same label ``hivemind.stack``, and the repository that they may follow."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice

from msgspec import Struct, field
from msgspec.structs import replace

from api.views.app import AppItem, app_item
from api.views.domain import make_url
from api.views.durable_responses import DurabilityView, make_durability
from api.views.fields import same_fields
from api.views.job import JobItem, job_item, list_stack_jobs
from api.views.on_demand import OnDemand
from api.views.stack_deploy import StackDeploySummary, summarise_newest_deploy
from api.views.stack_source import StackSource, describe_source
from api.views.stack_summary import WELL, Observed, StackSummary, summarise_stack
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.job import Job
from consensus.model.namespace import short
from consensus.model.secret import Secret
from consensus.queries.domain_health import describe_trouble, list_lasting_troubles
from consensus.queries.first_start import find_proven_at_s
from consensus.queries.git_stacks import find_stack_pipeline
from consensus.queries.namespaces import map_namespaces
from consensus.queries.protection import Protection, rate_protection
from consensus.store import lookups
from consensus.store.names import find_or_make_key
from consensus.store.state import State

LABEL = "hivemind.stack"
"""Label of the apps of a stack; its value is the stack's name."""
FOLDER_LABEL = "hivemind.folder"
"""Label of the volumes that began as copies of a project's files."""


class StackItem(Struct, frozen=True, kw_only=True):
    """A stack. Its objects are in the namespace of its name.

    Attributes:
        status: ``running`` if all apps run or have ended well; otherwise the status of the first app that does not.
            It is ``scaled_down`` if all are stopped, ``partly_stopped`` if some are, and ``degraded`` while the
            responses of its domains fail or are slow.
            A stack from a repository without apps is ``deploying``, ``failed`` or ``empty``, by its last run.
            One that adopts a compose project is ``deploying`` or ``failed`` until it has apps.
        running_apps: the number of apps that run or have ended well.
        failed_updates: the apps whose update by the last deploy has failed. They may well run, in their old version.
        source: the git repository that it follows; null if it follows none.
        urls: the addresses of its routes, without redirects; at most ten.
        message: why its domains fail; "" if they do not.
        protection: what all its data has against the loss of a machine: ``none``, ``backups``, ``copies`` or
            ``copies_and_backups``; ``stateless`` if it has no data on nodes.
        deployed_at: the start of the last deploy that changed its files, or created or updated an app.
        last_deploy: the newest deploy; null if the stack has none on record.
        clone_of: the stack of which it is an isolated clone; null for other stacks.
        blocks_outbound: whether it is a clone whose containers cannot reach the internet, nodes or published ports.
        summary: one status with one sentence, which combines the other fields and the history.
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
    """A stack with its apps, by name.

    Attributes:
        can_revert: whether its last deploy can be rolled back.
        deployment_ids: the newest deployment of each app since the files of the stack were last changed.
        watched_apps: the apps that the last deploy created, until they have run long enough to count as working.
        jobs: its jobs, such as the services with a schedule.
        durable_responses: whether their guarantee holds now; null if no route has the option.
    """

    services: list[AppItem]
    can_revert: bool = False
    deployment_ids: list[str] = field(default_factory=list)
    watched_apps: list[str] = field(default_factory=list)
    jobs: list[JobItem] = field(default_factory=list)
    durable_responses: DurabilityView | None = None


_MOST_URLS = 10
_MEMBERS = (lookups.APPS_BY_STACK, lookups.JOBS_BY_STACK, lookups.GIT_STACKS, lookups.UNSWITCHED_ADOPTIONS)
_UNDER_WAY = (DeploymentStatus.IN_PROGRESS, DeploymentStatus.PAUSED)


def list_stack_names(state: State) -> list[str]:
    return sorted({name for lookup in _MEMBERS for name in state.list_terms(lookup)})


def apps_by_stack(state: State) -> Mapping[str, Sequence[App]]:
    """The apps of each stack, by name. A label counts only in the namespace that it names.

    A stack that follows a repository exists without apps, too, such as before its first deploy. So does one
    that has only jobs, and one whose adoption of a compose project is in progress or has failed.
    """

    def find(name: str) -> list[App] | None:
        apps = [state.apps[key] for key in state.find(lookups.APPS_BY_STACK, name)]
        return apps if any(state.get_members(lookup, name) for lookup in _MEMBERS) else None

    return OnDemand(find, lambda: list_stack_names(state))


def find_files_secret(state: State, stack: str) -> Secret | None:
    """Return the secret with the files of the stack's last deploy; None if that came without them."""
    row = state.secrets.get(find_or_make_key(map_namespaces(state, "secrets"), stack, LABEL))
    return None if row is None or row.labels.get(LABEL) != stack else row


def _list_last_deployments(state: State, apps: Sequence[App], stored_at_s: float) -> list[Deployment]:
    """Return the newest deployment of each app, unless it was for files older than those of `stored_at_s`.

    A deploy that takes back a failed change starts no deployment, but it ends the failure.
    """
    by_key = {app.name: app for app in apps}
    started = (
        each for key in by_key for each in state.list_deployments(key) if each.status is not DeploymentStatus.PENDING
    )
    own = [each for each in started if each.created_at_s >= by_key[each.app].created_at_s]
    newest = {each.app: each for each in sorted(own, key=lambda each: (each.created_at_s, each.status.active))}

    def is_current(deployment: Deployment) -> bool:
        has_failed = deployment.id == by_key[deployment.app].failed_rollout
        if deployment.status is DeploymentStatus.FAILED and not has_failed:
            # It was dismissed, and the app has the new version: only its replicas tell whether that works.
            return False
        if deployment.created_at_s >= stored_at_s or deployment.status in _UNDER_WAY:
            return True
        # A deploy leaves a running deployment alone if it leads to what the new files want, too.
        ended_later = deployment.completed_at_s is None or deployment.completed_at_s > stored_at_s
        return ended_later and has_failed

    return [each for _, each in sorted(newest.items()) if is_current(each)]


def _describe_empty_stack(
    state: State, name: str, source: StackSource | None, now_s: float, deploy_watch_s: float
) -> StackDetail:
    pipeline, run = find_stack_pipeline(state, name), None if source is None else source.last_run
    by_run = {"pending": "deploying", "running": "deploying", "failed": "failed"}
    status = by_run.get("" if run is None else run.status, "empty")
    updated_at_s = 0.0 if pipeline is None else pipeline.updated_at_s
    for row in map(state.stack_deploys.__getitem__, state.get_members(lookups.UNSWITCHED_ADOPTIONS, name)):
        status, updated_at_s = "failed" if row.status.is_final else "deploying", row.finished_at_s or row.step_at_s
    return StackDetail(
        name=name,
        apps=0,
        running_apps=0,
        status=status,
        updated_at=format_utc(updated_at_s),
        services=[],
        source=source,
        last_deploy=summarise_newest_deploy(state, name, now_s, deploy_watch_s),
    )


def _decide_status(
    state: State, apps: Sequence[App], jobs: Sequence[Job], statuses: Sequence[str], *, has_trouble: bool
) -> str:
    """An app whose file asks for no replicas is as it should be. An app that a person has stopped is not."""
    if unwell := [each for each in statuses if each not in WELL]:
        return unwell[0]
    is_paused = any(job.is_paused for job in jobs)
    is_scheduled = any(job.spec.schedule and not job.spec.suspended for job in jobs)
    if ("scaled_down" in statuses or is_paused) and "running" not in statuses and not is_scheduled:
        return "scaled_down"
    if is_paused or any(app.name in state.stopped_apps for app in apps):
        return "partly_stopped"
    return "degraded" if has_trouble else "running"


def stack_detail(state: State, name: str, apps: Sequence[App], now_s: float, deploy_watch_s: float) -> StackDetail:
    detail = _describe_stack(state, name, apps, now_s, deploy_watch_s)
    summary = summarise_stack(state, Observed(**same_fields(Observed, detail)), now_s, deploy_watch_s)
    if (clone := state.clones.get(name)) is not None:
        detail = replace(detail, clone_of=clone.source, blocks_outbound=not clone.outbound)
    return replace(detail, summary=summary)


def _describe_stack(state: State, name: str, apps: Sequence[App], now_s: float, deploy_watch_s: float) -> StackDetail:
    source = describe_source(state, name)
    jobs = list_stack_jobs(state, name)
    if not (apps or jobs):
        return _describe_empty_stack(state, name, source, now_s, deploy_watch_s)
    files = find_files_secret(state, name)
    stored_at_s, checkpoint = 0.0 if files is None else files.updated_at_s, state.last_deploys.get(name)
    # The return from a failed deploy stores the earlier files again, and must not hide the failure.
    failure = None if checkpoint is None else checkpoint.failure
    stored_at_s = stored_at_s if failure is None else failure.began_at_s
    deployments = _list_last_deployments(state, apps, stored_at_s)
    ids = [each.id for each in deployments]
    members: list[App | Job] = [*apps, *jobs]
    deployed_at_s = max(
        stored_at_s, *(each.created_at_s for each in deployments), *(each.created_at_s for each in members)
    )
    new = [app for app in apps if app.created_at_s >= deployed_at_s]
    services = [app_item(state, app) for app in apps]
    statuses = [service.status for service in services]
    troubles = (describe_trouble(*each) for app in apps for each in list_lasting_troubles(state, app.name))
    message = next(troubles, "")
    routes = (route for app in apps for route in app.spec.routes if route.redirect is None)
    return StackDetail(
        name=name,
        apps=len(services),
        running_apps=statuses.count("running") + statuses.count("completed"),
        status=_decide_status(state, apps, jobs, statuses, has_trouble=bool(message)),
        urls=[make_url(state, route) for route in islice(routes, _MOST_URLS)],
        message=message,
        protection=rate_protection(state, apps),
        can_revert=checkpoint is not None and not checkpoint.is_spent,
        updated_at=format_utc(max(each.updated_at_s for each in members)),
        services=services,
        jobs=[job_item(state, job) for job in jobs],
        failed_updates=sorted(
            {*(short(app.name) for app in apps if app.failed_rollout in ids), *(failure.names if failure else ())}
        ),
        deployed_at=format_utc(deployed_at_s),
        last_deploy=summarise_newest_deploy(state, name, now_s, deploy_watch_s),
        deployment_ids=ids,
        durable_responses=make_durability(state, name),
        source=source,
        watched_apps=[short(app.name) for app in new if now_s < find_proven_at_s(state, app, now_s, deploy_watch_s)],
    )


def stack_item(state: State, name: str, apps: Sequence[App], now_s: float) -> StackItem:
    detail = stack_detail(state, name, apps, now_s, deploy_watch_s=0.0)
    return StackItem(**{each: getattr(detail, each) for each in StackItem.__struct_fields__})

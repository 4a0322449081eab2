"""The lifecycle of pull request previews: decides each preview's next step, and derives its pipeline.

A preview is a temporary copy of a stack, deployed from a pull request into its own namespace.
"""

import enum

from msgspec.structs import replace

from consensus.log.feature_levels import OWNERS
from consensus.model.node import NodeStatus
from consensus.model.pipeline import Pipeline, is_valid_git_ref
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.preview import ENDED_PREVIEW_TTL_S, Preview, PreviewLink, PreviewSettings, PullRequest
from consensus.model.sizes_and_durations import duration_s
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_contents import has_contents, is_namespace_in_use
from consensus.queries.network.domains import get_domain_ports
from consensus.store import secondary_indexes
from consensus.store.state import State

NEVER = float("inf")
MAX_WAITING = 100
"""The maximum number of waiting previews per stack. Anyone may be able to open pull requests, and each one takes a
row.
"""
_WAITS_FOR_EARLIER = "its earlier containers are still ending"


class PreviewStep(enum.Enum):
    START = enum.auto()
    EXPLAIN = enum.auto()
    """Record the reason why the preview is waiting."""
    END = enum.auto()
    EMPTY = enum.auto()
    RELEASE = enum.auto()
    """Release the emptied namespace."""
    FORGET = enum.auto()


def find_preview_settings(state: State, stack: str) -> PreviewSettings | None:
    """Return the stack's preview settings, or None if previews are not enabled."""
    pipeline = find_stack_pipeline(state, stack)
    return None if pipeline is None or pipeline.spec.stack_config is None else pipeline.spec.stack_config.previews


def list_previews(state: State, stack: str) -> list[Preview]:
    """Return the previews of `stack`, newest pull request first."""
    rows = (state.previews[key] for key in state.find(secondary_indexes.PREVIEWS_BY_STACK, stack))
    return sorted(rows, key=lambda row: -row.request.number)


def explain_excluded_pull_request(state: State, stack: str, request: PullRequest) -> str:
    """Return why the stack's settings exclude this pull request from previews, or "" if it qualifies."""
    pipeline, settings = find_stack_pipeline(state, stack), find_preview_settings(state, stack)
    if pipeline is None or settings is None:
        return f"stack {stack!r} has no previews"
    if request.target != pipeline.spec.branch:
        return f"the request is not for branch {pipeline.spec.branch}"
    if request.is_fork and not settings.forks:
        return "requests from forks get no previews"
    return ""


def find_expiry_s(state: State, preview: Preview) -> float | None:
    """Return the Unix time at which a preview expires, or None if it has ended or is about to end."""
    settings = find_preview_settings(state, preview.stack)
    return None if settings is None or preview.status == "ended" else preview.since_s + duration_s(settings.lifetime)


def find_next_preview_step(state: State, preview: Preview, now_s: float) -> tuple[PreviewStep | None, str]:
    """Return the step that is due at Unix time `now_s`, or None, and the message for END and EXPLAIN."""
    if preview.status != "ended":
        if reason := explain_excluded_pull_request(state, preview.stack, preview.request):
            return PreviewStep.END, reason
        if now_s >= (find_expiry_s(state, preview) or NEVER):
            return PreviewStep.END, "its lifetime is over"
    if preview.status == "active":
        return None, ""
    if preview.has_namespace:
        if find_stack_pipeline(state, preview.id) or (
            state.find_preview_tenant(preview) and has_contents(state, preview.id)
        ):
            return PreviewStep.EMPTY if now_s >= preview.retry_at_s else None, ""
        # The tenant isolates the containers until they have ended.
        if not (state.find_preview_tenant(preview) and _has_containers_on_ready_nodes(state, preview.id)):
            return PreviewStep.RELEASE, ""
    if preview.status == "ended":
        return (
            PreviewStep.FORGET
            if not preview.has_namespace and now_s >= preview.since_s + ENDED_PREVIEW_TTL_S
            else None,
            "",
        )
    reason = _WAITS_FOR_EARLIER if preview.has_namespace else _explain_preview_start_blocker(state, preview)
    if not reason:
        return PreviewStep.START, ""
    return None if reason == preview.message else PreviewStep.EXPLAIN, reason


def find_next_check_s(state: State, preview: Preview, now_s: float) -> float:
    """Return the next Unix time after `now_s` at which a step may become due without any other change."""
    times_s = (find_expiry_s(state, preview) or preview.since_s + ENDED_PREVIEW_TTL_S, preview.retry_at_s)
    return min((at_s for at_s in times_s if at_s > now_s), default=NEVER)


def find_quota_tenant(state: State, parent: Pipeline) -> str:
    """Return the id of the tenant whose quotas the previews of `parent` count against, or "" if there is none.

    The stack's settings define the previews' own quotas. Once a member of the stack's tenant has written those
    settings, the previews also count against that tenant's quotas.
    """
    is_of_team = parent.author_rights == "namespaces" and state.feature_level >= OWNERS
    return state.tenant_by_namespace.get(parent.namespace, "") if is_of_team else ""


def find_registry_credentials_stack(state: State, namespace: str) -> str | None:
    """Return the stack whose registry credentials the preview in `namespace` may use.

    Returns None if the namespace is not a preview, or is the preview of a fork.
    """
    row = state.previews.get(namespace)
    is_trusted = row is not None and row.has_namespace and not row.request.is_fork and state.find_preview_tenant(row)
    return row.stack if row is not None and is_trusted else None


def _explain_preview_start_blocker(state: State, preview: Preview) -> str:
    """Return why a preview cannot start now, or "" if it can."""
    settings, home = find_preview_settings(state, preview.stack), state.find_tenant(preview.stack)
    assert settings is not None
    if sum(row.status == "active" for row in list_previews(state, preview.stack)) >= settings.limit:
        return f"the limit of {settings.limit} is reached"
    if home is not None and home.suspended:
        return f"tenant {home.id!r} is suspended"
    if home is not None and home.isolation_level == "hard":
        return f"tenant {home.id!r} has nodes of its own, and a preview would run on others"
    if settings.isolated and not any(map(state.filters_packets, state.nodes)):
        return "its isolation needs the network between containers, which no node has; `isolated: false` goes without"
    if _is_namespace_taken(state, preview.id):
        return f"namespace {preview.id!r} is in use"
    return ""


def _is_namespace_taken(state: State, namespace: str) -> bool:
    return namespace in state.tenants or namespace in state.tenant_by_namespace or is_namespace_in_use(state, namespace)


def _has_containers_on_ready_nodes(state: State, namespace: str) -> bool:
    """Return whether a ready node has containers of `namespace`. A lost node must not delay the next preview."""
    owners = state.find_workloads_by_labels(namespace, ())
    tasks = (task for owner in owners for task in state.list_app_tasks(owner))
    own = (task for task in tasks if state.specs[task.app, task.revision].namespace == namespace)
    nodes = (state.nodes.get(task.node_id or "") for task in own)
    return any(node is not None and node.status is NodeStatus.READY for node in nodes)


def derive_preview_pipeline(state: State, parent: Pipeline, preview: Preview, known: Pipeline) -> Pipeline:
    """Return the pipeline of a preview, with its settings and owner derived from `parent`.

    `parent` is the original stack's pipeline. `known` is the preview's existing pipeline.

    The preview's pipeline keeps the credentials for the git server, which only nodes read, and gets no other secret or
    variable from `parent`.
    """
    spec, request = parent.spec, preview.request
    assert spec.stack_config is not None
    settings = spec.stack_config.previews
    assert settings is not None
    domain, port = f"{preview.id}.{settings.domain}", get_domain_ports(state)[1]
    url = f"https://{domain}" if port == 443 else f"https://{domain}:{port}"
    about = {"HIVEMIND_PREVIEW": str(request.number), "HIVEMIND_PREVIEW_DOMAIN": domain, "HIVEMIND_PREVIEW_URL": url}
    stack = PipelineStack(
        path=spec.stack_config.path,
        files=settings.files or spec.stack_config.files,
        profiles=settings.profiles or spec.stack_config.profiles,
        format=spec.stack_config.format,
        variables=about | settings.variables,
        variables_secret=None if request.is_fork else settings.variables_secret,
    )
    build = replace(spec.build_config, build_args={})
    if request.is_fork:
        # A fork's files could name another repository on the server, which would then be read with these credentials.
        build = replace(build, submodules=False, lfs=False)
    own = replace(
        spec,
        branch=request.branch if is_valid_git_ref(request.branch) else spec.branch,
        poll_interval=None,
        trigger_config=PipelineTriggers(),
        build_config=build,
        steps=[replace(step, env={}, secrets=[]) for step in spec.steps],
        webhook_url="",
        webhook_secret=None,
        stack_config=stack,
    )
    link = PreviewLink(stack=preview.stack, number=request.number, url=url)
    return replace(
        known,
        spec=own,
        owner=parent.owner,
        author_rights="namespaces",
        pinned_host_key=parent.pinned_host_key or known.pinned_host_key,
        preview_of=link,
    )

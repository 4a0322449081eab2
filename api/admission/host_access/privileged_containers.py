"""Authorizes changing or exec'ing into containers that have root-equivalent access ("power") to their node.

Whoever chooses the program of such a container gains its access. There are two kinds: containers with settings such as
`privileged`, and all replicas on the process engine, which run as processes of the daemon's user.
"""

from collections.abc import Collection, Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from api.admission.host_access.field_rules import collect_what_containers_run, find_restricted_values
from api.admission.host_access.value_checks import CheckContext
from api.auth.identity import Identity
from api.http.errors import PermissionDenied
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.authorization.access import CHANGE_NODES, VIEW_ENV
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.log.feature_levels import CONFINED_WORKLOADS
from consensus.model.app_spec import AppSpec
from consensus.model.host_access import (
    DELEGATED_LABEL,
    TRUST_LABEL,
    accepts_namespace_users,
    is_delegated_to_ordinary_users,
)
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.ownership import AuthorRights
from consensus.model.process_engine_support import PROCESS, list_unsupported_fields
from consensus.model.task import Task
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State

PERMISSION = f"{CHANGE_NODES.permission}, which role {CHANGE_NODES.access.role} has"
_MAX_LISTED = 5


class RequestAuthor(Struct, frozen=True):
    """The user who made a request.

    Attributes:
        reach: the namespaces in which the user may perform the request's operation.
        writes_record: whether the operation stores a deploy's own record in a secret (`DeployMetadataWrite`), with a
            value that the server has composed.
    """

    identity: Identity
    reach: NamespaceScope
    writes_record: bool = False

    @property
    def may_grant_node_access(self) -> bool:
        run = self.identity.run
        if run is not None:
            return run.node_power and not self.identity.input_limits
        return not self.identity.get_allowed_namespaces(CHANGE_NODES).nowhere

    @property
    def permission_level(self) -> AuthorRights:
        if self.may_grant_node_access:
            return "nodes"
        return (
            "cluster"
            if self.identity.without_pipeline_run.get_allowed_namespaces(VIEW_ENV).everywhere
            else "namespaces"
        )

    @property
    def missing_permission_text(self) -> str:
        """Text for error messages that names the permission needed for node access, and how to get it."""
        run = self.identity.run
        if limits := self.identity.input_limits:
            return (
                f"{CHANGE_NODES.permission}, but the request reuses stored input that was written without it"
                f" (last by {format_field_path_list(each.author for each in limits)}); an admin can"
                " review that, and approve it"
                f" with `{' && '.join(each.approval for each in limits)}`"
            )
        if run is None or not run.may_be_granted:
            return PERMISSION
        command = f"hivemind owner set pipeline {format_for_command(run.pipeline, run.namespace)} --node-power"
        return f"{CHANGE_NODES.permission}, which an admin grants to the stack with `{command}`"


def format_field_path_list(paths: Iterable[str]) -> str:
    """Format the first few distinct `paths` as a comma-separated list."""
    names = list(dict.fromkeys(paths))
    return ", ".join(names[:_MAX_LISTED]) + (
        f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    )


def find_node_access_settings(state: State, spec: WorkloadSpec) -> dict[tuple[str, str], str]:
    """Return the paths of the settings that give containers access to their node, by `RestrictedValue.key`."""
    found = find_restricted_values(spec, CheckContext(state, spec.namespace, EVERYWHERE))
    return {finding.key: finding.path for finding in found if finding.is_power}


def authorise_privileged_change(
    state: State, author: RequestAuthor, spec: WorkloadSpec, before: WorkloadSpec, strategy: Strategy | None = None
) -> None:
    """Raise PermissionDenied if changing `before` to `spec` would run something new with node access.

    `strategy` is the deployment's strategy. Its hooks run with the settings of either spec.
    """
    if author.may_grant_node_access or is_delegated_to_ordinary_users(before):
        return
    powers = find_node_access_settings(state, before)
    if not powers:
        return
    known = [
        _normalise_runtime_fields(state, each) for each in (before, *_list_approved_revisions(state, before, powers))
    ]
    hooks = collect_what_containers_run(strategy, "update_strategy")
    changed = [path for path, value in hooks.items() if known[0].get(path) != value]
    if find_node_access_settings(state, spec) and (wanted := _normalise_runtime_fields(state, spec)) not in known:
        changed += [path for path in {**wanted, **known[0]} if wanted.get(path) != known[0].get(path)]
    if changed:
        raise _node_access_error(author, format_field_path_list(changed), before, powers.values())


def _list_approved_revisions(
    state: State, spec: WorkloadSpec, powers: dict[tuple[str, str], str]
) -> Iterator[WorkloadSpec]:
    """Yield the app's earlier revisions with the same node access. Only an authorized user can have written them."""
    app = state.apps.get(spec.name)
    for entry in () if app is None else app.history:
        earlier = state.specs.get((spec.name, entry.revision))
        if (
            earlier is not None
            and not is_delegated_to_ordinary_users(earlier)
            and find_node_access_settings(state, earlier).keys() == powers.keys()
        ):
            yield earlier


def _normalise_runtime_fields(state: State, spec: WorkloadSpec) -> dict[str, object]:
    """Return the fields that decide what a spec runs, in normalised form.

    Normalising makes a stored spec equal the request that wrote it. Stored specs refer to other objects by their state
    keys, whereas requests use names.
    """
    written = to_user_facing_spec(state, spec)
    if isinstance(written, AppSpec):
        written = replace(written, service=written.service or strip_namespace(spec.name))
    return collect_what_containers_run(written)


def authorise_workload_control(state: State, author: RequestAuthor, spec: WorkloadSpec, what: str) -> None:
    """Raise PermissionDenied unless the user may control what the containers of a stored spec run.

    `what` names the input that is being changed.
    """
    authorise_node_access(state, author, spec, what)
    authorise_process_engine_use(state, author, spec, what)


def authorise_container_access(state: State, author: RequestAuthor, task: Task, what: str) -> None:
    """Raise PermissionDenied unless the user may exec in, copy files to or from, or connect to `task`."""
    spec, node = state.resolve_task_spec(task), state.nodes.get(task.node_id or "")
    authorise_node_access(state, author, spec, what)
    if not author.reach.everywhere and node is not None and not accepts_namespace_users(node, spec.namespace):
        raise _process_engine_error(what, node, spec.namespace)


def authorise_node_access(state: State, author: RequestAuthor, spec: WorkloadSpec, what: str) -> None:
    """Raise PermissionDenied if the containers of `spec` have node access that the user lacks."""
    if (
        not author.may_grant_node_access
        and not is_delegated_to_ordinary_users(spec)
        and (powers := find_node_access_settings(state, spec))
    ):
        raise _node_access_error(author, what, spec, powers.values())


def _node_access_error(author: RequestAuthor, what: str, spec: WorkloadSpec, powers: Iterable[str]) -> PermissionDenied:
    return PermissionDenied(
        f"{what}: {strip_namespace(spec.name)!r} has access to its node"
        f" ({format_field_path_list(powers)}), so this needs permission"
        f" {author.missing_permission_text}; an admin can allow it to others with its label {DELEGATED_LABEL}=true"
    )


def authorise_process_engine_use(
    state: State, author: RequestAuthor, spec: WorkloadSpec, what: str, *, has_hooks: bool = False
) -> None:
    """Raise PermissionDenied if a namespace-limited user writes a `spec` that the process engine would run.

    The process engine runs commands without isolation. If other nodes can run the spec, it is allowed, and the
    scheduler keeps it off the process engine (`App.confined`).
    """
    if author.reach.everywhere:
        return
    namespace, tenant = spec.namespace, state.find_required_tenant_label(spec.namespace)
    nodes = [
        node
        for node in state.nodes.values()
        if node.status is not NodeStatus.LEFT and node.is_dedicated_to_tenant(tenant)
    ]
    closed = {node.id: node for node in nodes if not accepts_namespace_users(node, namespace)}
    if not closed:
        return
    tasks = (
        (task for task in state.list_app_tasks(spec.name) if not task.is_finished_job_attempt)
        if _is_stored(state, spec)
        else ()
    )
    used = next((closed[task.node_id] for task in tasks if task.node_id in closed), None)
    # Older leaders do not keep confined specs off these nodes.
    may_get_there = state.feature_level < CONFINED_WORKLOADS and not state.is_namespace_isolated(namespace)
    if used or len(closed) == len(nodes) or (may_get_there and (has_hooks or not list_unsupported_fields(spec))):
        raise _process_engine_error(what, used or closed[min(closed)], namespace)


def explain_process_engine_limits(state: State, namespaces: Collection[str]) -> str:
    """Explain how process engine nodes affect the users of `namespaces`, or return "" if there are no such nodes."""
    nodes = [
        node for node in state.nodes.values() if node.facts.engine == PROCESS and node.status is not NodeStatus.LEFT
    ]
    if not nodes or not namespaces:
        return ""
    return (
        f"On nodes with the process engine ({format_field_path_list(sorted(node.id for node in nodes))}), commands"
        " have all privileges"
        " of the daemon's user. Its users run commands there only if the node has their namespace in a label, as in"
        f" {TRUST_LABEL}={'+'.join(sorted(namespaces))}"
    )


def _is_stored(state: State, spec: WorkloadSpec) -> bool:
    row = state.apps.get(spec.name) or state.jobs.get(spec.name)
    return row is not None and row.spec.namespace == spec.namespace


def _process_engine_error(what: str, node: Node, namespace: str) -> PermissionDenied:
    return PermissionDenied(
        f"{what}: node {node.id} has the process engine, where commands have all privileges of the daemon's user;"
        f" an admin can allow that to the users of namespace {namespace!r} with"
        f" `hivemind node label {node.id} {TRUST_LABEL}={namespace}`"
    )

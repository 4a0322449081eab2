"""Finds the docker compose project that a stack would adopt (take over with its data).

Also warns when an ordinary deploy would compete with such a project.
"""

import shlex
from collections.abc import Collection, Mapping, Sequence

import trio
from msgspec.structs import replace

from api.containers.fan_out import NodeProblem, call_service_on_nodes
from api.dispatch.call import Call
from api.http.errors import Conflict
from consensus.queries.volumes.adoptions import has_services, map_adopted_projects
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.adoption.inventory import FIND_PROJECT, FIND_VOLUMES, SURVEY_PROJECT, ProjectContainer, ProjectSurvey
from runtime.adoption.restart_alert import advise_removing_project_containers, list_data_shared_with_stack
from runtime.container_access import GatewayError

_WARNING_TIMEOUT_S = 2.0
_MAX_LISTED_NAMES = 5
_RECREATE_HINT = "run `docker compose up --no-start`, and then `hivemind stack deploy --adopt`"


async def find_and_inspect_project(
    call: Call, stack: str, directory: str, services: Collection[str]
) -> tuple[str, ProjectSurvey] | None:
    """Find and inspect the compose project to adopt, and return its node's ID and the inspection result.

    The project must have the stack's name, or else have been started from `directory`. `services` are the services in
    the compose file. Returns None if the stack already has services. Raises Conflict if the project is missing,
    ambiguous or cannot be adopted.
    """
    found, silent = await call_service_on_nodes(call.state, call.deps.nodes, None, FIND_PROJECT, stack)
    if has_services(call.state, stack):
        _refuse_second_adoption(call.state, stack, directory, found)
        return None
    if not any(found.values()) and directory.startswith("/"):
        found, _ = await call_service_on_nodes(call.state, call.deps.nodes, None, FIND_PROJECT, directory)
    if not any(found.values()):
        raise Conflict(f"adopt: {await _explain_missing_project(call, stack, silent)}")
    running = [node_id for node_id, containers in found.items() if any(each.is_running for each in containers)]
    node_id = _choose_project_node(call, stack, running or [node_id for node_id in found if found[node_id]])
    project, *more = sorted({each.project or stack for each in found[node_id]})
    if more:
        raise Conflict(
            f"adopt: projects {_format_name_list([project, *more])} were started from {directory}: name"
            " one as the stack"
        )
    try:
        survey = await call.deps.nodes.call(node_id, SURVEY_PROJECT, project)
    except GatewayError as error:
        raise Conflict(f"adopt: node {node_id}: {error}") from None
    if not survey.containers:
        raise Conflict(f"adopt: the containers of compose project {project} were just removed")
    if not survey.inspections:
        raise Conflict(f"adopt: node {node_id} cannot compare the project with the stack: upgrade that node first")
    survey = exclude_same_name_projects(
        survey, directory if project == stack else found[node_id][0].directory, services
    )
    for other, adopted in map_adopted_projects(call.state).items():
        is_same = (adopted.name, adopted.node_id) == (project, node_id)
        if is_same and any(each.directory not in adopted.namesakes for each in survey.containers):
            raise Conflict(f"adopt: stack {other!r} has already replaced compose project {project}")
    return node_id, survey


def exclude_same_name_projects(survey: ProjectSurvey, directory: str, services: Collection[str]) -> ProjectSurvey:
    """Return the project's inspection result `survey`, with unrelated containers reclassified as `neighbours`.

    These are the containers of unrelated projects that have the same name.

    Compose names a project after its folder, so two projects can share a name. The folder may also have moved since
    some containers were created, so the file's services are compared as well as the directory. Raises Conflict if no
    container belongs to the project.
    """
    groups: dict[str, set[str]] = {}
    for each in survey.containers:
        groups.setdefault(each.directory, set()).add(each.service.lower())
    here, wanted = survey.get_real_path(directory), set(map(str.lower, services))
    own = {path for path, names in groups.items() if not path or survey.get_real_path(path) == here or names <= wanted}
    own = own or {path for path, names in groups.items() if not (names.isdisjoint(wanted) and directory)}
    if not own:
        raise Conflict(
            "adopt: the compose project of this name was started from"
            f" {_format_name_list(sorted(groups))}, and has none of the"
            " file's services. If it is another project, give the stack another name"
        )
    namesakes = [each for each in survey.containers if each.directory not in own]
    containers = [each for each in survey.containers if each.directory in own]
    return replace(survey, containers=containers, neighbours=[*survey.neighbours, *namesakes])


def _refuse_second_adoption(
    state: State, stack: str, directory: str, found: Mapping[str, Sequence[ProjectContainer]]
) -> None:
    if directory and directory in _list_same_name_project_dirs(state, stack):
        raise Conflict(
            f"adopt: stack {stack!r} has adopted another project of this name. Give this one its own, as in"
            " `hivemind stack deploy NAME --adopt`"
        )
    for node_id, containers in found.items():
        own = [it for it in containers if it.directory not in _list_same_name_project_dirs(state, stack)]
        running = [it for it in own if it.is_running]
        if running and (shared := list_data_shared_with_stack(state, stack, running)):
            raise Conflict(
                f"adopt: the project runs beside stack {stack!r}."
                f" {advise_removing_project_containers(stack, running, shared)}"
            )
        # An adoption leaves the project's containers stopped, and repeating its command is harmless.
        if running or (own and stack not in map_adopted_projects(state)):
            raise Conflict(
                f"adopt: stack {stack!r} already has services. To replace its data with that of the compose project on"
                f" node {node_id}, run `hivemind stack rm {stack}` first{'' if running else ', and start the project'}"
            )


def _list_same_name_project_dirs(state: State, stack: str) -> tuple[str, ...]:
    project = map_adopted_projects(state).get(stack)
    return () if project is None else project.namesakes


async def _explain_missing_project(call: Call, stack: str, silent: Collection[NodeProblem]) -> str:
    volumes, _ = await call_service_on_nodes(call.state, call.deps.nodes, None, FIND_VOLUMES, stack)
    for node_id, names in volumes.items():
        if names:
            found = f"Docker volumes on node {node_id} ({_format_name_list(names)})"
            return f"compose project {stack} has {found}, but no containers: {_RECREATE_HINT}"
    unknown = "".join(f"; node {each.node_id} was not searched: {each.message}" for each in silent)
    return (
        f"no node has containers of a compose project named {stack!r}; `docker compose ls --all` shows the name to give"
        f" the stack{unknown}"
    )


def _choose_project_node(call: Call, stack: str, node_ids: Sequence[str]) -> str:
    node_id = node_ids[0] if len(node_ids) == 1 else call.deps.nodes.node_id
    if node_id not in node_ids:
        raise Conflict(
            f"adopt: nodes {_format_name_list(node_ids)} each have a project {stack!r}: run this on the one to adopt"
        )
    node = call.state.nodes[node_id]
    if not (node.schedulable and node.is_dedicated_to_tenant(call.state.find_required_tenant_label(stack))):
        raise Conflict(f"adopt: node {node_id} has the project, but cannot run containers of stack {stack!r}")
    return node_id


async def warn_about_competing_project(call: Call, stack: str) -> list[str]:
    """Return warnings about a compose project that a deploy without `adopt` would compete with."""
    state = call.state
    if state.find_tenant(stack) is not None and not call.author.may_grant_node_access:
        return []
    is_empty, warnings = not has_services(state, stack), dict[str, str]()
    volumes = [state.volumes[key] for key in list_keys(state, "volumes", stack)]
    # Volumes outlive `stack rm`. An adoption would replace their data with the project's, which may be older.
    is_first = is_empty and not any(each.type == "local" and each.node_id for each in volumes)
    # Later deploys do not query every node: the old project can only reappear where the stack has its data.
    homes = {each.node_id for each in volumes} | {call.deps.nodes.node_id}
    adopted = map_adopted_projects(state).get(stack)
    project, homes = (stack, homes) if adopted is None else (adopted.name, homes | {adopted.node_id})

    async def ask(node_id: str) -> None:
        found = (await call_service_on_nodes(state, call.deps.nodes, node_id, FIND_PROJECT, project))[0].get(
            node_id, []
        )
        if containers := [each for each in found if adopted is None or each.directory not in adopted.namesakes]:
            warnings[node_id] = _describe_competing_project(state, stack, node_id, containers, is_first=is_first)
        elif is_first and (
            names := (await call_service_on_nodes(state, call.deps.nodes, node_id, FIND_VOLUMES, stack))[0].get(node_id)
        ):
            warnings[node_id] = (
                f"compose project {stack} has Docker volumes on node {node_id}"
                f" ({_format_name_list(names)}), which this deploy does"
                f" not copy. To start with their data, {_RECREATE_HINT}"
            )

    with trio.move_on_after(_WARNING_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for node_id in state.nodes if is_empty else filter(state.nodes.__contains__, filter(None, homes)):
                nursery.start_soon(ask, node_id)
    return [text for _, text in sorted(warnings.items()) if text]


def _describe_competing_project(
    state: State, stack: str, node_id: str, containers: Sequence[ProjectContainer], *, is_first: bool
) -> str:
    running = [each for each in containers if each.is_running]
    returning = [each for each in containers if each.restart_policy == "always"]
    if not (running or returning or is_first):
        return ""
    status = "runs" if running else "is stopped, but starts at boot" if returning else "is stopped"
    named = running or returning or containers
    names = _format_name_list([each.name for each in named])
    start = f"compose project {named[0].project or stack} {status} on node {node_id} ({names})"
    if is_first:
        return (
            f"{start}. This deploy neither copies its Docker volumes nor frees its ports; `hivemind stack deploy"
            " --adopt` takes it over with its data"
        )
    if not running:
        return f"{start}. Remove it with `docker rm {shlex.join(each.name for each in named)}`, which keeps its data"
    shared = list_data_shared_with_stack(state, stack, running)
    if not (shared or has_services(state, stack)):
        return (
            f"{start}. This deploy uses the data that the stack's volumes already have, without what the project has"
            " written since. It does not free the project's ports:"
            f" `docker stop {shlex.join(each.name for each in running)}` does"
        )
    return f"{start}. {advise_removing_project_containers(stack, running, shared)}"


def _format_name_list(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (
        f" and {len(names) - _MAX_LISTED_NAMES} more" if names[_MAX_LISTED_NAMES:] else ""
    )

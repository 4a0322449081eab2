"""Finds the compose project that has a stack's name on a node, and plans its adoption or warns about it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers.each_node import NodeProblem, call_nodes
from api.deploy_engine.notes import Note
from api.deploy_engine.wanted import Wanted
from api.dispatch.call import Call
from api.formats.compose.adoption_plan import (
    describe_source,
    list_host_paths,
    list_hostnames,
    map_successors,
    plan_copies,
)
from api.http.errors import Conflict, PermissionDenied, translate_refusal
from api.specs.image_pins import Pins, W, list_followed_images, list_unresolved_images
from consensus.apply.adopted_volumes import explain_unbindable
from consensus.log.features import ADOPTIONS
from consensus.model.adoption import Adoption
from consensus.model.image import ImageFound
from consensus.model.namespace import short
from consensus.model.volume import Volume
from consensus.outcomes import refuse_level
from consensus.store import lookups
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.adoption.survey import FIND_PROJECT, SURVEY_PROJECT, ProjectContainer
from runtime.container_access import GatewayError

_WARNING_TIMEOUT_S = 2.0
_MAX_NAMED = 5


class AdoptionCopy(Struct, frozen=True, kw_only=True):
    """A volume of the stack, and in words the data that it gets."""

    volume: str
    source: str


class AdoptionPlan(Struct, frozen=True, kw_only=True):
    """How a deploy takes over a compose project.

    Attributes:
        containers: the names of those that are stopped, and no longer start at boot.
        host_paths: the paths of the node that the stack mounts. They are not copied, so both versions share them.
    """

    node_id: str
    containers: list[str]
    copies: list[AdoptionCopy]
    host_paths: list[str]


async def plan_adoption(call: Call, stack: str, wanted: Wanted, *, prune: bool) -> tuple[Wanted, Adoption | None]:
    """Return the objects of the deploy, and its adoption; None if that has happened already. Raises ApiError."""
    if not call.author.may_change_nodes:
        raise PermissionDenied(
            f"adopt: it reads files of a node and stops its containers, so it needs permission"
            f" {call.author.lacked_permission}"
        )
    if call.state.feature_level < ADOPTIONS:
        raise translate_refusal(refuse_level(call.state.feature_level, ADOPTIONS))
    found, silent = await call_nodes(call.state, call.deps.nodes, None, FIND_PROJECT, stack)
    running = [node_id for node_id, containers in found.items() if any(each.is_running for each in containers)]
    if _has_services(call.state, stack):
        if running:
            raise Conflict(
                f"adopt: stack {stack!r} already has services. To replace its data with that of the compose project on"
                f" node {running[0]}, run `hivemind stack rm {stack}` first"
            )
        note = Note("adopt", "ignored: the stack already has services, and no compose project of its name runs")
        return replace(wanted, notes=(*wanted.notes, note)), None
    node_id = _choose_node(call, stack, running or [node_id for node_id in found if found[node_id]], silent)
    try:
        survey = await call.deps.nodes.call(node_id, SURVEY_PROJECT, stack)
    except GatewayError as error:
        raise Conflict(f"adopt: node {node_id}: {error}") from None
    state = call.state
    existing = {short(key): state.volumes[key] for key in list_keys(state, "volumes", stack)}
    wanted, copies = await trio.to_thread.run_sync(plan_copies, stack, wanted, survey, existing)
    adoption = Adoption(
        node_id=node_id,
        containers=tuple(each.as_adopted() for each in survey.containers),
        volumes=tuple(copies),
        hostnames=list_hostnames(wanted, survey),
    )
    present = replace(adoption, volumes=tuple(each for each in copies if each.name in existing))
    if reason := explain_unbindable(state, stack, present):
        raise Conflict(f"adopt: {reason}")
    notes = [*_note_services(wanted, survey.containers, prune=prune), *_note_present_data(wanted, adoption, existing)]
    wanted = _keep_images(state, stack, wanted, survey.images)
    return replace(wanted, notes=(*wanted.notes, *notes)), adoption


def describe_plan(wanted: Wanted, adoption: Adoption) -> AdoptionPlan:
    return AdoptionPlan(
        node_id=adoption.node_id,
        containers=[each.name for each in adoption.containers],
        copies=[AdoptionCopy(volume=each.name, source=describe_source(each)) for each in adoption.volumes],
        host_paths=list_host_paths(wanted),
    )


async def warn_of_project(call: Call, stack: str) -> list[str]:
    """Return warnings about a compose project that a deploy without `adopt` would compete with."""
    state = call.state
    if state.find_tenant(stack) is not None and not call.author.may_change_nodes:
        return []
    is_first, found = not _has_services(state, stack), dict[str, list[ProjectContainer]]()
    # Later deploys do not ask a whole cluster: an old project can only return where the stack has its data.
    homes = {state.volumes[key].node_id for key in list_keys(state, "volumes", stack)} | {call.deps.nodes.node_id}

    async def ask(node_id: str) -> None:
        found.update((await call_nodes(state, call.deps.nodes, node_id, FIND_PROJECT, stack))[0])

    with trio.move_on_after(_WARNING_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for node_id in state.nodes if is_first else filter(state.nodes.__contains__, filter(None, homes)):
                nursery.start_soon(ask, node_id)
    warnings = (_describe_project(stack, node_id, found[node_id], is_first=is_first) for node_id in sorted(found))
    return list(filter(None, warnings))


def _describe_project(stack: str, node_id: str, containers: Sequence[ProjectContainer], *, is_first: bool) -> str:
    running = [each.name for each in containers if each.is_running]
    returning = [each.name for each in containers if each.restart_policy == "always"]
    if not (running or returning or (is_first and containers)):
        return ""
    status = "runs" if running else "is stopped, but starts at boot" if returning else "is stopped"
    names = running or returning or [each.name for each in containers]
    start = f"compose project {stack} {status} on node {node_id} ({_join(names)})"
    if is_first:
        return (
            f"{start}. This deploy neither copies its Docker volumes nor frees its ports; `hivemind stack deploy"
            " --adopt` takes it over with its data"
        )
    return (
        f"{start}, with other data than the stack. Remove it with `docker compose -p {stack} down`; or, if it has the"
        f" current data, run `hivemind stack rm {stack}` and `hivemind stack deploy --adopt`"
    )


def _join(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_NAMED]) + (f" and {len(names) - _MAX_NAMED} more" if names[_MAX_NAMED:] else "")


def _has_services(state: State, stack: str) -> bool:
    return bool(state.get_members(lookups.APPS_BY_STACK, stack) or state.get_members(lookups.JOBS_BY_STACK, stack))


def _choose_node(call: Call, stack: str, node_ids: Sequence[str], silent: Collection[NodeProblem]) -> str:
    if not node_ids:
        unknown = "".join(f"; node {each.node_id} was not searched: {each.message}" for each in silent)
        raise Conflict(
            f"adopt: no node has containers of a compose project named {stack!r}; `docker compose ls --all` shows the"
            f" name to give the stack{unknown}"
        )
    node_id = node_ids[0] if len(node_ids) == 1 else call.deps.nodes.node_id
    if node_id not in node_ids:
        raise Conflict(f"adopt: nodes {_join(node_ids)} each have a project {stack!r}: run this on the one to adopt")
    node = call.state.nodes[node_id]
    if not (node.schedulable and node.belongs_to(call.state.find_node_tenant(stack))):
        raise Conflict(f"adopt: node {node_id} has the project, but cannot run containers of stack {stack!r}")
    return node_id


def _note_services(wanted: Wanted, containers: Sequence[ProjectContainer], *, prune: bool) -> Iterator[Note]:
    """Yield notes on the running containers that nothing replaces."""
    successors = map_successors(wanted)
    for each in (each for each in containers if each.is_running):
        place = f"services.{each.service}"
        if each.is_one_off:
            yield Note(place, f"wait until the one-off container {each.name} has ended, or stop it", refused=True)
        elif each.service.lower() in successors:
            continue
        elif ("app", each.service.lower()) in wanted.spared:
            yield Note(place, f"{each.name} runs: select its profile with --profile, or stop it", refused=True)
        elif prune:
            yield Note(place, f"{each.name} is stopped with the project, and the stack has no container in its place")
        else:
            yield Note(place, f"{each.name} runs, and is not in the files: stop it, or omit --no-prune", refused=True)


def _note_present_data(wanted: Wanted, adoption: Adoption, existing: Mapping[str, Volume]) -> Iterator[Note]:
    copied = {each.name for each in adoption.volumes}
    is_running = any(each.is_running for each in adoption.containers)
    mounted = ({mount.name for mount in spec.all_volumes} for spec in wanted.workloads)
    together = {name for names in mounted if names & copied for name in names}
    for name, volume in sorted(existing.items()):
        place = f"volumes.{name}"
        if volume.node_id is None:
            continue
        if name not in copied:
            if name in together and volume.node_id != adoption.node_id:
                move = f"hivemind volume move {name} {adoption.node_id} -n {volume.namespace}"
                yield Note(place, f"is on another node than the project: run `{move}` first", refused=True)
        elif is_running:
            yield Note(place, "has data, which the project's replaces; `hivemind volume kept ls` then lists it")
        else:
            text = "has data that may be newer than that of the stopped project: start the project to replace it"
            yield Note(place, text, refused=True)


def _keep_images(state: State, stack: str, wanted: Wanted, images: Mapping[str, ImageFound]) -> Wanted:
    """Pin the images that the project has. A move is no upgrade, unless it asks for one."""
    followed = set(list_followed_images(wanted.workloads, is_for_all=wanted.pulls))

    def pin(spec: W) -> W:
        tags = (tag for tag in list_unresolved_images(spec) if tag in images and tag not in followed)
        return Pins({tag: images[tag] for tag in tags if not state.find_held_image(tag, stack)}, []).pin_spec(spec)

    apps = {name: pin(spec) for name, spec in wanted.apps.items()}
    return replace(wanted, apps=apps, jobs={name: pin(spec) for name, spec in wanted.jobs.items()})

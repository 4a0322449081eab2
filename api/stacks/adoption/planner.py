"""Plan an adoption, in which a project running under `docker compose` is taken over as a Hivemind stack.

The plan compares the project's containers with the stack that would replace them. It reports the differences, and
refuses the adoption if it would do harm, such as losing data.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

import trio
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.dispatch.call import Call
from api.formats.compose.aliases import add_dns_aliases_to_apps
from api.http.errors import Conflict, PermissionDenied, require_feature_level, translate_refusal
from api.specs import image_digest_pinning
from api.stacks.adoption.broken_connections import list_broken_connection_refusals, warn_about_stopped_neighbours
from api.stacks.adoption.container_comparison import ContainerAndReplacement, list_differences
from api.stacks.adoption.data_copy_plan import (
    CopyPlanContext,
    describe_copy_source,
    list_docker_default_hostnames,
    list_host_paths,
    map_replacement_containers,
    plan_data_copies,
)
from api.stacks.adoption.image_pinning import pin_running_images
from api.stacks.adoption.messages import AdoptionCopy, AdoptionInputs, AdoptionPlan, AdoptionRequest
from api.stacks.adoption.project_search import find_and_inspect_project
from api.stacks.adoption.shared_data import HostPathUse, list_host_path_uses, map_shared_paths_to_users
from api.views.stack import FOLDER_LABEL
from consensus.apply.adopted_volumes import explain_volume_bind_blocker
from consensus.log.feature_levels import ADOPTED_PROJECTS, ADOPTIONS
from consensus.model.app_spec import AppSpec
from consensus.model.compose_adoption import AdoptedProject, Adoption
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import normalize_path
from consensus.model.namespace import NAME_PATTERN, strip_namespace
from consensus.model.volume import Volume
from consensus.outcomes import refuse_feature_level
from consensus.queries.backups.host_path_backups import map_host_paths_to_nodes
from consensus.queries.volumes.adoptions import map_adopted_projects
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.adoption.inspect_output import get_value_at_dotted_path
from runtime.adoption.inventory import ProjectContainer, ProjectSurvey
from runtime.adoption.sqlite_journals import advise_database_move, make_copy_out_command


def _authorise_adoption(call: Call) -> None:
    if not call.author.may_grant_node_access:
        raise PermissionDenied(
            f"adopt: it reads files of a node and stops its containers, so it needs permission"
            f" {call.author.missing_permission_text}"
        )
    require_feature_level(call.state.feature_level, ADOPTIONS)


async def describe_adoption_inputs(call: Call, stack: str, directory: str, services: Collection[str]) -> AdoptionInputs:
    """Return what a client needs to prepare an adoption: the project's node, shared paths and images.

    Raises ApiError.
    """
    _authorise_adoption(call)
    if (found := await find_and_inspect_project(call, stack, directory, services)) is None:
        return AdoptionInputs()
    node_id, survey = found
    shared = await trio.to_thread.run_sync(
        map_shared_paths_to_users, survey, _list_host_path_uses(call.state, stack, node_id, survey)
    )
    mounts = ((each, mount.source) for each in survey.containers for mount in each.mounts if mount.source in shared)
    paths = {posixpath.relpath(source, each.directory) if each.directory else source for each, source in mounts}
    images = {each.service: each.image for each in sorted(survey.containers, key=lambda each: each.is_running)}
    return AdoptionInputs(node_id=node_id, shared_paths=sorted(paths), images=images)


async def plan_adoption(
    call: Call,
    stack: str,
    wanted: DesiredObjects,
    request: AdoptionRequest | None,
    services: Collection[str],
    *,
    prune: bool,
) -> tuple[DesiredObjects, Adoption | None]:
    """Return the objects to deploy and the adoption plan, which is None if the project is already adopted.

    The returned objects include a note for each difference from the running project. `services` holds the service names
    in the compose file. Raises ApiError.
    """
    _authorise_adoption(call)
    options = request or AdoptionRequest()
    if (found := await find_and_inspect_project(call, stack, options.directory, services)) is None:
        note = DeployNote("adopt", "ignored: the stack already has services, and no compose project of its name runs")
        return replace(wanted, notes=(*wanted.notes, note)), None
    (node_id, survey), state = found, call.state
    existing = {strip_namespace(key): state.volumes[key] for key in list_keys(state, "volumes", stack)}
    around = CopyPlanContext(
        node_id=node_id,
        existing=existing,
        uses=_list_host_path_uses(state, stack, node_id, survey),
        folders=None if request is None else request.folders,
        services=set(map(str.lower, services)),
    )
    wanted, copies = await trio.to_thread.run_sync(plan_data_copies, stack, wanted, survey, around)
    project = _make_adopted_project_record(state, stack, node_id, wanted, survey)
    adoption = Adoption(
        node_id=node_id,
        containers=tuple(each.as_adopted() for each in survey.containers),
        volumes=tuple(copies),
        hostnames=list_docker_default_hostnames(wanted, survey),
        project=project,
    )
    present = replace(adoption, volumes=tuple(each for each in copies if each.name in existing))
    if reason := explain_volume_bind_blocker(state, stack, present):
        raise Conflict(f"adopt: {reason}")
    wanted = wanted if project is None else add_dns_aliases_to_apps(wanted, project.aliases)
    notes = [
        *_list_missing_file_notes(survey, options),
        *_list_unreplaced_container_notes(wanted, survey.containers, prune=prune),
        *check_data_in_writable_layers(wanted, survey),
        *_list_existing_volume_notes(wanted, adoption, existing),
        *await trio.to_thread.run_sync(_list_broken_connection_notes, state, stack, node_id, wanted, survey, options),
        *await trio.to_thread.run_sync(
            lambda: [*list_replica_count_change_notes(wanted, survey), *list_difference_notes(wanted, survey)]
        ),
    ]
    held = set(image_digest_pinning.resolve_from_cluster_registry(state, wanted.workloads, stack).resolved)
    taken = held | await _list_images_also_in_registry(call, stack, node_id, survey)
    # An older client sends no `request`, and has built every service that has `build`.
    wanted = pin_running_images(wanted, survey, taken, built=held if request is None else request.built_images)
    return replace(wanted, notes=(*wanted.notes, *dict.fromkeys(notes))), adoption


def describe_plan(stack: str, wanted: DesiredObjects, adoption: Adoption) -> AdoptionPlan:
    return AdoptionPlan(
        node_id=adoption.node_id,
        project=stack if adoption.project is None else adoption.project.name,
        containers=[each.name for each in adoption.containers],
        copies=[AdoptionCopy(volume=each.name, source=describe_copy_source(each)) for each in adoption.volumes],
        host_paths=list_host_paths(wanted),
        in_place=[name for name, it in wanted.volumes.items() if it.type == "hostpath" and FOLDER_LABEL in it.labels],
    )


def _list_host_path_uses(state: State, stack: str, node_id: str, survey: ProjectSurvey) -> list[HostPathUse]:
    mounted = ((other, map_host_paths_to_nodes(state, other)) for other in state.stack_states if other != stack)
    paths = {path: other for other, found in mounted for path, nodes in found.items() if node_id in nodes or not nodes}
    return list_host_path_uses(
        replace(survey, neighbours=[each for each in survey.neighbours if each.stack != stack]), paths
    )


def _make_adopted_project_record(
    state: State, stack: str, node_id: str, wanted: DesiredObjects, survey: ProjectSurvey
) -> AdoptedProject | None:
    """Return the record to store about the adopted project, or None if the cluster's feature level is too low.

    Raises ApiError if the feature level is too low but this adoption cannot work without the record.
    """
    name = survey.containers[0].project or stack
    own = {each.directory for each in survey.containers}
    namesakes = {each.directory for each in survey.neighbours if each.project == name and not each.is_one_off} - own
    if state.feature_level < ADOPTED_PROJECTS:
        if namesakes or name != stack:
            raise translate_refusal(refuse_feature_level(state.feature_level, ADOPTED_PROJECTS))
        return None
    successors, aliases = map_replacement_containers(wanted), dict[str, tuple[str, ...]]()
    for each in survey.containers:
        new, alias = successors.get(each.service.lower()), each.name.lower()
        if new is None or not isinstance(new.workload, AppSpec) or alias in new.workload.aliases:
            continue
        if each.networks and re.fullmatch(NAME_PATTERN, alias):
            aliases[new.workload.name] = (*aliases.get(new.workload.name, ()), alias)
    return AdoptedProject(name=name, node_id=node_id, namesakes=tuple(sorted(namesakes)), aliases=aliases)


async def _list_images_also_in_registry(call: Call, stack: str, node_id: str, survey: ProjectSurvey) -> set[str]:
    """Return the project's locally built or loaded images whose names also exist in a registry.

    Another node would resolve such a name to the registry's image instead of the local image.
    """
    if node_id == call.deps.nodes.node_id:
        return set()
    local = {it.image for it in survey.containers if not survey.inspections[it.engine_id].image.get("RepoDigests")}
    return set((await image_digest_pinning.resolve_digests(call, sorted(local), stack)).resolved)


def _list_broken_connection_notes(
    state: State, stack: str, node_id: str, wanted: DesiredObjects, survey: ProjectSurvey, request: AdoptionRequest
) -> list[DeployNote]:
    stacks = {
        network: {
            state.apps[key].spec.namespace
            for key in state.get_indexed_keys(secondary_indexes.BY_NETWORK["apps"], network)
        }
        - {stack}
        for each in survey.containers
        for network in each.networks
    }
    cut = list_broken_connection_refusals(
        survey, map_replacement_containers(wanted), stacks, state.nodes[node_id].facts.address
    )
    adopted = {each.name for each in map_adopted_projects(state).values()}
    notes = (replace(note, refused=not request.allow_disconnect) for note in cut)
    return [*notes, *warn_about_stopped_neighbours(survey, adopted)]


def _list_missing_file_notes(survey: ProjectSurvey, request: AdoptionRequest) -> Iterator[DeployNote]:
    """Yield a note about compose or env files that the project was started with but this deploy lacks."""
    kinds = (("config_files", request.files, "-f"), ("environment_file", [*request.env_files, ".env"], "--env-file"))
    for each in survey.containers if request.files else ():
        labels = get_value_at_dotted_path(survey.inspections[each.engine_id].container, "Config.Labels") or {}
        for label, read, flag in kinds:
            used = list(filter(None, labels.get(f"com.docker.compose.project.{label}", "").split(",")))
            names = [
                posixpath.relpath(path, each.directory) if each.directory and path.startswith("/") else path
                for path in used
            ]
            if missing := [name for name in names if name not in read]:
                flags = " ".join(f"{flag} {name}" for name in names)
                yield DeployNote(
                    "adopt", f"the project was started with {', '.join(missing)}, which this deploy lacks: pass {flags}"
                )


def list_difference_notes(wanted: DesiredObjects, survey: ProjectSurvey) -> Iterator[DeployNote]:
    """Yield a note for each service whose configuration differs from its existing containers."""
    successors = map_replacement_containers(wanted)
    for each in survey.containers:
        if (new := successors.get(each.service.lower())) is None or each.is_one_off:
            continue
        names = frozenset([new.workload.name, *(new.workload.aliases if isinstance(new.workload, AppSpec) else ())])
        if found := list_differences(ContainerAndReplacement(survey.inspections[each.engine_id], new, names)):
            yield DeployNote(f"services.{each.service}", f"differs from its container: {'; '.join(found)}")


def check_data_in_writable_layers(wanted: DesiredObjects, survey: ProjectSurvey) -> Iterator[DeployNote]:
    """Yield a refusal for each database or upload folder in a container's writable layer, which is not copied."""
    successors = map_replacement_containers(wanted)
    for each in survey.containers:
        if (new := successors.get(each.service.lower())) is None:
            continue
        place = f"services.{each.service}"
        if each.engine_id not in survey.layer_data:
            yield DeployNote(place, f"files of {each.name} outside its mounts are not copied, and could not be checked")
        for data in survey.layer_data.get(each.engine_id, ()):
            if any(is_within(data.path, normalize_path(mount.mount_path)) for mount in new.container.scratch):
                continue
            noun = "a database" if data.kind == "database" else "uploads"
            advice = (
                _format_copy_out_advice(each.name, data.folder)
                if data.folder
                else advise_database_move(each.name, data.path)
            )
            text = f"{each.name} has {noun} at {data.path}, outside any mount, which would be lost. {advice}"
            yield DeployNote(place, text, refused=True)


def _format_copy_out_advice(container: str, path: str) -> str:
    folder, command = make_copy_out_command(container, path)
    return (
        f"Stop the container, run `{command}`, mount"
        f" ./{folder}/{posixpath.basename(path)} at {path} in the file, and run `docker compose up -d`. If it is not"
        f" needed, add {path} to the service's `tmpfs`"
    )


def list_replica_count_change_notes(wanted: DesiredObjects, survey: ProjectSurvey) -> Iterator[DeployNote]:
    """Yield a note for each service whose number of running containers the adoption would change."""
    running = Counter(each.service.lower() for each in survey.containers if each.is_running)
    present = {each.service.lower(): each.name for each in survey.containers}
    for name, app in wanted.apps.items():
        place, avoid = f"services.{name}", f"`--scale {name}=0` prevents that"
        if name not in present and app.replicas:
            yield DeployNote(place, f"has no container in the project, and the stack starts one; {avoid}")
        elif not running[name] and app.replicas:
            yield DeployNote(place, f"{present[name]} does not run, and the stack starts the service; {avoid}")
        elif running[name] != app.replicas:
            text = (
                f"goes from {running[name]} containers to {app.replicas}; `--scale {name}={running[name]}` keeps them"
            )
            yield DeployNote(place, text)


def _list_unreplaced_container_notes(
    wanted: DesiredObjects, containers: Sequence[ProjectContainer], *, prune: bool
) -> Iterator[DeployNote]:
    """Yield a note for each running container that has no replacement in the stack."""
    successors = map_replacement_containers(wanted)
    for each in (each for each in containers if each.is_running):
        place = f"services.{each.service}"
        if each.is_one_off:
            yield DeployNote(place, f"wait until the one-off container {each.name} has ended, or stop it", refused=True)
        elif each.service.lower() in successors:
            continue
        elif ("app", each.service.lower()) in wanted.spared:
            yield DeployNote(place, f"{each.name} runs: select its profile with --profile, or stop it", refused=True)
        elif prune:
            yield DeployNote(
                place, f"{each.name} is stopped with the project, and the stack has no container in its place"
            )
        else:
            yield DeployNote(
                place, f"{each.name} runs, and is not in the files: stop it, or omit --no-prune", refused=True
            )


def _list_existing_volume_notes(
    wanted: DesiredObjects, adoption: Adoption, existing: Mapping[str, Volume]
) -> Iterator[DeployNote]:
    copied = {each.name for each in adoption.volumes}
    is_running = any(each.is_running for each in adoption.containers)
    mounted = ({mount.name for mount in spec.all_volume_mounts} for spec in wanted.workloads)
    together = {name for names in mounted if names & copied for name in names}
    for name, volume in sorted(existing.items()):
        place = f"volumes.{name}"
        if volume.node_id is None:
            continue
        if name not in copied:
            if name in together and volume.node_id != adoption.node_id:
                move = f"hivemind volume move {name} {adoption.node_id} -n {volume.namespace}"
                yield DeployNote(place, f"is on another node than the project: run `{move}` first", refused=True)
        elif is_running:
            yield DeployNote(place, "has data, which the project's replaces; `hivemind volume kept ls` then lists it")
        else:
            text = "has data that may be newer than that of the stopped project: start the project to replace it"
            yield DeployNote(place, text, refused=True)

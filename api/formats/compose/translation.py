"""Translates a compose project into a stack's objects, taking the current cluster state into account."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects, MountPaths
from api.formats.compose.extensions.schedules import check_schedule_feature_level
from api.formats.compose.model import ComposeProject
from api.formats.compose.mounts.facts import ProjectMount
from api.formats.compose.mounts.layout import Surroundings
from api.formats.compose.secret_fields import substitute_secret_values
from api.formats.compose.traefik.service_detection import runs_traefik
from api.formats.compose.volume_names import resolve_cluster_volume_names
from api.http.errors import InvalidRequest, UnresolvedReference
from api.views.stack import (
    LABEL,
)
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.log.feature_levels import ROUTE_RULES
from consensus.model.mount_source import spell_path_source
from consensus.model.namespace import strip_namespace
from consensus.model.published_port import PublishedPort
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.unresolved_secret_references import describe_unresolved, suggest_fix_for_stack_files
from consensus.queries.mount_sources.source_homes import map_stack_volumes
from consensus.store.state import State
from consensus.store.tables import list_keys, list_rows_by_label
lazy from api.formats.compose.aliases import add_dns_aliases_to_apps
lazy from api.formats.compose.project import translate_project


def _find_traefik_app_outside_stack(state: State, stack: str) -> str:
    """Return the name of the app outside `stack` that runs Traefik on port 80 or 443, or "" if there is none."""
    for port in (80, 443):
        owner = state.find_app_publishing_port(PublishedPort(port, "tcp"))
        spec = None if owner is None else state.apps[owner].spec
        if spec is not None and spec.namespace != stack and runs_traefik(spec.image):
            return spec.name
    return ""


def translate_stack(
    state: State, compose: Mapping[str, Any], stack: str, *, secret_values: Mapping[str, str] = {}
) -> DesiredObjects:
    """Translate a compose project into the stack's desired objects. Blocks. Raises InvalidRequest.

    `secret_values`, keyed by variable name, are substituted into the fields in which nodes do not expand references.
    """
    proxy = _find_traefik_app_outside_stack(state, stack)
    filled = substitute_secret_values(compose, secret_values, labels_make_routes=not proxy)
    wanted = filled.mask_secret_values(_translate_substituted_project(state, filled.document, stack, proxy))
    # A refusal would only say that the reference is not a valid number, port or name. Builds run later, but would fail.
    if filled.missing and (wanted.refusals or any(".build." in each.place for each in filled.missing)):
        raise UnresolvedReference(
            f"{describe_unresolved(filled.missing)}. {suggest_fix_for_stack_files(state, stack, filled.missing)}"
        )
    return wanted


def _translate_substituted_project(state: State, compose: Mapping[str, Any], stack: str, proxy: str) -> DesiredObjects:
    try:
        project = msgspec.convert(compose, ComposeProject, strict=False)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"compose: {error}") from None
    project, notes = resolve_cluster_volume_names(state, project, stack)
    wanted = translate_project(project, stack, proxy=proxy, has_route_rules=state.feature_level >= ROUTE_RULES)
    if (row := state.stack_states.get(stack)) is not None and row.adopted is not None:
        wanted = add_dns_aliases_to_apps(wanted, row.adopted.aliases)
    wanted = _put_shared_homes_in_place(wanted, project.mounts or ())
    notes += check_schedule_feature_level(state, wanted.jobs)
    inactive = {(kind, service.lower()) for kind in ("app", "job") for service in project.inactive}
    return replace(
        wanted,
        notes=(*wanted.notes, *notes),
        spared=wanted.spared | inactive,
        project=_map_writable_mount_paths(project, wanted),
    )


def _put_shared_homes_in_place(wanted: DesiredObjects, mounts: Iterable[ProjectMount]) -> DesiredObjects:
    """Make each new volume that stands for a shared folder of a node a `hostpath` volume."""
    homes = {each.home.volume: each.home for each in mounts if each.home is not None and each.home.host_path}
    volumes = {
        name: replace(each, type="hostpath", path=home.host_path, node_id=home.node_id)
        if (home := homes.get(name))
        else each
        for name, each in wanted.volumes.items()
    }
    policies = {name: each for name, each in wanted.volume_policies.items() if name not in homes}
    return replace(wanted, volumes=volumes, volume_policies=policies)


def _map_writable_mount_paths(project: ComposeProject, wanted: DesiredObjects) -> MountPaths:
    sent = project.inactive_mounts
    paths = {name.lower(): frozenset(sent[name]) if name in sent else None for name in project.inactive}
    for spec in wanted.workloads:
        volumes = (each.mount_path for each in spec.all_volume_mounts if not each.read_only)
        binds = (each.mount_path for _, container in spec.containers for each in container.binds if not each.read_only)
        paths[spec.name] = frozenset((*volumes, *binds))
    return paths


class ExistingObjects(Struct, frozen=True, kw_only=True):
    """What a stack already has, by unqualified name.

    Attributes:
        builds: the built image that each service runs.
    """

    secrets: Collection[str] = ()
    volumes: Mapping[str, Volume] = {}
    images: Collection[str] = ()
    builds: Mapping[str, str] = {}
    surroundings: Surroundings = Surroundings()


def list_existing_stack_objects(state: State, stack: str) -> ExistingObjects:
    images = (state.cluster_images[key] for key in list_keys(state, "cluster_images", stack))
    return ExistingObjects(
        secrets=set(map(strip_namespace, list_keys(state, "secrets", stack))),
        volumes=map_stack_volumes(state, stack),
        images={row.name for row in images if row.digest},
        builds=dict(_list_built_service_images(state, stack)),
        surroundings=describe_surroundings(state, stack),
    )


def describe_surroundings(state: State, stack: str) -> Surroundings:
    """Return what the layout of a stack's mounts needs to know, apart from the folders that it shares with others."""
    return Surroundings(
        node_machines={node.machine for node in state.nodes.values() if node.machine},
        host_paths={spell_path_source(path) for spec in list_stack_specs(state, stack) for path in spec.host_paths},
    )


def list_stack_specs(state: State, stack: str) -> Iterator[WorkloadSpec]:
    """Yield the specs of a stack's apps and jobs, as they will be after the running rollouts."""
    for row in list_rows_by_label(state, "apps", stack, LABEL, stack):
        yield find_target_spec(state, row)
    yield from (row.spec for row in list_rows_by_label(state, "jobs", stack, LABEL, stack))


def _list_built_service_images(state: State, stack: str) -> Iterator[tuple[str, str]]:
    """Yield (service, image) for each image that exists only in the cluster's registry.

    The image includes its digest if its tag now points to another image.
    """
    for spec in list_stack_specs(state, stack):
        if (version := state.find_registry_image(spec.pinned_image, stack)) is not None:
            named = state.find_registry_image(spec.image, stack)
            is_named = named is not None and named.digest == version.digest
            yield strip_namespace(spec.name), spec.image if is_named else spec.pinned_image

"""Rejects a plan in which two workloads would write to the same volume, unless they were declared together.

Does no I/O.

Deploys, rollbacks and restores of all formats use this check. It compares the planned apps and jobs with those that the
plan leaves unchanged, for whatever reason. Apps and jobs that the plan deletes or updates are safe, because they stop
before their successors start (`consensus.queries.volumes.single_writer_rule`).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial

from msgspec import Struct

from api.deploy_engine.model.desired_state import HOOK, PROJECT_LABEL, MountPaths
from api.deploy_engine.plan.changes import PlannedChange
from api.http.errors import Conflict
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.image import repository
from consensus.model.job import JobSpec
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.restores import is_completed_standalone_app
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.volume_sharing import (
    allows_concurrent_writer,
    find_sharing_in_history,
    map_writable_mounts,
)
from consensus.store.state import State

_IGNORED_HOST_PREFIX = "/etc/"
"""Host paths under this prefix are ignored: files such as /etc/localtime often lack `:ro`, but hold no data."""
_MAX_WARNINGS = 5


class _WriterPair(Struct, frozen=True):
    """Two workloads that would both write to `volume`: `planned` is in the plan, and `staying` is not."""

    volume: str
    planned: WorkloadSpec
    staying: WorkloadSpec

    @property
    def subject(self) -> str:
        return self.volume if self.volume.startswith("/") else f"volume {self.volume}"


def check_writers(
    state: State, namespace: str, changes: Sequence[PlannedChange], project: MountPaths | None = None
) -> list[str]:
    """Return warnings about volumes that would have an undeclared second writer after `changes`.

    `project` lists all services of the Compose project; see `DesiredObjects.project`.

    Raises:
        Conflict: a second writer appears to be accidental.
    """
    workloads = [each for each in changes if each.kind in ("app", "job")]
    resulting = {
        each.name: spec
        for each in workloads
        if each.verb != "delete"
        and (spec := _find_resulting_spec(state, namespace, each)) is not None
        and _is_long_lived(spec)
    }
    find_present = cache(partial(_find_existing_spec, state, namespace))
    deleted = [find_present(each.name) for each in workloads if each.verb == "delete"]
    warnings = list(_warn_of_mixed_projects(resulting))
    for pair in _list_writer_pairs(state, namespace, resulting, {each.name for each in workloads}):
        formers = (
            _WriterPair(pair.volume, pair.planned, spec)
            for spec in deleted
            if spec and pair.volume in map_writable_mounts(spec)
        )
        present = find_present(strip_namespace(pair.planned.name))
        warnings += _check_writer_pair(
            state, namespace, pair, project, present, is_successor=any(map(_is_same_program, formers))
        )
    return warnings[:_MAX_WARNINGS]


def warn_of_second_writer(state: State, spec: AppSpec) -> list[str]:
    """Return the second-writer warnings for a single app.

    This never rejects the app, because deploying it separately is how a user lets two apps share a volume.
    """
    name, namespace = strip_namespace(spec.name), spec.namespace
    present = map_writable_mounts(_find_existing_spec(state, namespace, name))
    return [
        f"{strip_namespace(pair.staying.name)} also writes to {pair.subject}; if {name} replaces it, stop"
        " it now, because two"
        " instances of one program can corrupt their data"
        for pair in _list_writer_pairs(state, namespace, {name: spec}, {name})
        if pair.staying.namespace == namespace and pair.volume not in present
        if _is_same_program(pair) and not allows_concurrent_writer(pair.staying, spec, pair.volume)
    ][:_MAX_WARNINGS]


def _check_writer_pair(
    state: State,
    namespace: str,
    pair: _WriterPair,
    project: MountPaths | None,
    present: WorkloadSpec | None,
    *,
    is_successor: bool,
) -> list[str]:
    """Evaluate one pair of writers: return zero or one warnings, or raise `Conflict`.

    `present` is the new writer's spec before the plan. `is_successor` says whether it merely replaces a deleted writer.
    """
    new, old, is_near = (
        strip_namespace(pair.planned.name),
        strip_namespace(pair.staying.name),
        pair.staying.namespace == namespace,
    )
    is_member = is_near and pair.staying.labels.get(STACK_LABEL) == namespace
    is_leftover = is_member and project is not None and old not in project
    both = f"{new} and {old}{'' if is_near else f' of namespace {pair.staying.namespace}'}"
    if pair.volume in map_writable_mounts(present):
        # They already share the volume, so rejecting the plan would not separate them.
        return [f"{both} both write to {pair.subject}, and {old} is not in this project"] * is_leftover
    is_same = _is_same_program(pair)
    warning = [f"{both} will both write to {pair.subject}, which corrupts the data of most databases"]
    if allows_concurrent_writer(pair.staying, pair.planned, pair.volume):
        return warning * is_leftover
    if not is_near:
        return warning * is_same
    recalled = find_sharing_in_history(state, namespace, new, old, pair.volume)
    if recalled == "shared":
        return []
    remove = f"`hivemind {'job delete' if isinstance(pair.staying, JobSpec) else 'rm'} {old} -n {namespace}`"
    if is_leftover:
        advice = f"delete {old} with --prune or {remove}, or use another volume"
    elif is_member and project is not None and _has_outdated_mount(pair, project[old]):
        advice = f"the files no longer give it to {old}, so deploy {old} too"
    elif is_member and project is None:
        if recalled != "apart":
            return []
        advice = f"delete {old} first with {remove}"
    elif is_same and not is_successor:
        advice = f"delete {old} first with {remove}, or deploy both together if they may share it"
    else:
        return warning * (not is_member and not is_successor and not pair.volume.startswith("/"))
    raise Conflict(f"{both} would both write to {pair.subject}, which can corrupt its data: {advice}")


def _warn_of_mixed_projects(resulting: Mapping[str, WorkloadSpec]) -> Iterator[str]:
    """Yield a warning for each volume that planned workloads from different projects both write to.

    A backup or a retained deploy may contain two writers that an earlier version accepted.
    """
    first: dict[str, WorkloadSpec] = {}
    for name, spec in sorted(resulting.items()):
        for volume in map_writable_mounts(spec):
            other = first.setdefault(volume, spec)
            if other.labels.get(PROJECT_LABEL) != spec.labels.get(PROJECT_LABEL) and not volume.startswith("/"):
                yield (
                    f"{strip_namespace(other.name)} and {name} both write to volume {volume}, but belong to"
                    " different projects"
                )


def _list_writer_pairs(
    state: State, namespace: str, resulting: Mapping[str, WorkloadSpec], touched: set[str]
) -> Iterator[_WriterPair]:
    staying: dict[str, list[WorkloadSpec]] = {}
    # Each call builds a new spec, and an app may have thousands of volumes.
    find_coming = cache(lambda key: find_target_spec(state, state.apps[key]))
    for _, spec in sorted(resulting.items()):
        for volume in sorted(map_writable_mounts(spec)):
            if volume not in staying:
                writers = _list_writers(state, namespace, volume, find_coming)
                staying[volume] = [
                    each for each in writers if each.namespace != namespace or strip_namespace(each.name) not in touched
                ]
            pairs = (_WriterPair(volume, spec, other) for other in staying[volume])
            yield from filter(_mounts_overlap, pairs)


def _list_writers(
    state: State, namespace: str, volume: str, find_coming: Callable[[str], AppSpec]
) -> Iterator[WorkloadSpec]:
    """Yield the specs that will write to a namespace's volume or a host path once their rollouts have finished."""
    is_path = volume.startswith("/")
    row = None if is_path else find_row_by_name(state, "volumes", namespace, volume)
    if volume.startswith(_IGNORED_HOST_PREFIX) or (row is not None and not row.is_writable_by_several):
        return
    names = [volume] if is_path else [volume, f"{namespace}/{volume}"]
    keys = sorted(
        {key for key, _ in state.find_rows_mounting("specs", names)}.union(state.find_rows_mounting("apps", names))
    )
    apps = (find_coming(key) for key in keys if key in state.apps)
    for spec in (*apps, *(state.jobs[key].spec for key in state.find_rows_mounting("jobs", names))):
        is_near = is_path or spec.namespace == namespace
        if (
            is_near
            and volume in map_writable_mounts(spec)
            and _is_long_lived(spec)
            and not is_completed_standalone_app(state, spec)
        ):
            yield spec


def _is_long_lived(spec: WorkloadSpec) -> bool:
    """Return whether a workload keeps running or recurs, unlike hooks and unscheduled jobs, which run once.

    A stopped app counts, because starting its stack starts it.
    """
    return HOOK not in spec.labels and (not isinstance(spec, JobSpec) or bool(spec.schedule))


def _find_existing_spec(state: State, namespace: str, name: str) -> WorkloadSpec | None:
    if (app := find_row_by_name(state, "apps", namespace, name)) is not None:
        return find_target_spec(state, app)
    return None if (job := find_row_by_name(state, "jobs", namespace, name)) is None else job.spec


def _find_resulting_spec(state: State, namespace: str, change: PlannedChange) -> WorkloadSpec | None:
    after = change.spec or change.after
    return after if isinstance(after, WorkloadSpec) else _find_existing_spec(state, namespace, change.name)


def _list_writable_mount_paths(spec: WorkloadSpec, volume: str) -> set[tuple[str, str]]:
    """Return (directory in the volume, path in the container) for each writable mount of the volume."""
    return {
        (f"{each.sub_path.strip('/')}/" if isinstance(each, VolumeMount) and each.sub_path else "", each.mount_path)
        for each in spec.writable_mounts_by_source.get(volume, ())
    }


def _list_container_paths(spec: WorkloadSpec, volume: str) -> set[str]:
    return {path.rstrip("/") for _, path in _list_writable_mount_paths(spec, volume)}


def _mounts_overlap(pair: _WriterPair) -> bool:
    return any(
        one.startswith(other) or other.startswith(one)
        for one, _ in _list_writable_mount_paths(pair.planned, pair.volume)
        for other, _ in _list_writable_mount_paths(pair.staying, pair.volume)
    )


def _has_outdated_mount(pair: _WriterPair, declared: frozenset[str] | None) -> bool:
    return declared is not None and _list_container_paths(pair.staying, pair.volume).isdisjoint(
        each.rstrip("/") for each in declared
    )


def _is_same_program(pair: _WriterPair) -> bool:
    """Return whether the pair looks like one service under two names, rather than an app and its worker or proxy."""
    one, two = pair.planned, pair.staying
    if isinstance(one, JobSpec) != isinstance(two, JobSpec):
        return False
    if repository(one.image) == repository(two.image) and one.has_same_command(two):
        return True
    # The image or the options may change together with the name, as from MySQL to MariaDB.
    ports = [{(port.container_port, port.protocol) for port in getattr(spec, "ports", ())} for spec in (one, two)]
    has_same_path = not _list_container_paths(one, pair.volume).isdisjoint(_list_container_paths(two, pair.volume))
    return has_same_path and not ports[0].isdisjoint(ports[1])

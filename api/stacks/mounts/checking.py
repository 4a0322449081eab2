"""Checks the mounts of a deploy against the recorded homes, and plans the record of the new ones."""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.check.old_copies import is_never_refused
from api.deploy_engine.model.desired_state import DesiredObjects
from api.dispatch.call import Call
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.mounts.facts import MOUNTS_KEY, ProjectFacts, ProjectMount, SourceHome
from api.stacks.mounts.container_paths import map_spec_mounts
from api.stacks.mounts.moved_backups import map_moved_folders, move_backup_paths
from api.stacks.mounts.review import MountReview
from api.stacks.mounts.verdict import raise_first_refusal
from api.stacks.mounts.written_files import check_written_files
from consensus.apply.mount_sources import changes_records
from consensus.commands import AnyCommand, RecordSources, SetStackBackupSettings
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.model.mount_source import MountSource, SourceOrigin
from consensus.model.ownership import Person
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.mount_sources.source_homes import map_homes

_DEEP_FOLDER = "/_" * 64
"""Stands for an unknown project folder, so that sources with ``..`` stay apart."""


class CheckedMounts(Struct, frozen=True):
    """The warnings about a deploy's mounts, and the commands to commit with it."""

    warnings: Sequence[str] = ()
    records: Sequence[AnyCommand] = ()


async def check_deployed_mounts(
    call: Call,
    stack: str,
    compose: Mapping[str, Any],
    wanted: DesiredObjects,
    facts: ProjectFacts | None,
    *,
    is_exempt: bool = False,
) -> CheckedMounts:
    """Check the project `compose`, which was translated to `wanted`. Raises Conflict, unless it `is_exempt`."""
    state, may_read = call.state, call.may_read_volumes
    is_exempt, is_unprivileged = is_exempt or is_never_refused(call, stack), not call.author.may_grant_node_access

    if wanted.refusals:
        return CheckedMounts()
    mounts = msgspec.convert(compose.get(MOUNTS_KEY), list[ProjectMount] | None, strict=False)
    known = None if mounts is None else replace(facts or ProjectFacts(folder=_DEEP_FOLDER, mounts=[]), mounts=mounts)

    def prepare() -> tuple[MountReview, list[AnyCommand], CheckedMounts]:
        specs = map_spec_mounts(wanted.workloads, {**wanted.volumes, **map_homes(state, stack, wanted.volumes)})
        skipped = set(wanted.project or ()).difference(wanted.apps, wanted.jobs)
        review = MountReview(state, stack, known, may_read, specs, wanted.volumes, wanted.workloads, skipped)
        if known is None:
            return review, [], CheckedMounts()
        backups = _follow_moves_in_backups(call, stack, compose, map_moved_folders(review, specs))
        return review, _plan_record(review, wanted, is_unprivileged=is_unprivileged), backups

    review, records, backups = await trio.to_thread.run_sync(prepare)
    if not is_exempt:
        await raise_first_refusal(call, review)
    warnings = [
        *_describe_shared_folders(mounts or ()),
        *_describe_replaced_host_paths(review),
        *dict.fromkeys(review.warnings),
        *backups.warnings,
        *await check_written_files(call, stack, wanted, mounts or (), is_exempt=is_exempt),
    ]
    return CheckedMounts(warnings, [*records, *backups.records])


def _follow_moves_in_backups(
    call: Call, stack: str, compose: Mapping[str, Any], moves: Mapping[str, str]
) -> CheckedMounts:
    """Plan the change of the included host paths, or say how to make it if the deploy cannot."""
    present = get_stack_backup_state(call.state, stack).settings
    moved = move_backup_paths(present, moves)
    is_in_file = (compose.get(EXTENSION) or {}).get("backup") is not None
    if moved != present and not (is_in_file or present.from_file) and call.author.may_grant_node_access:
        return CheckedMounts(records=[SetStackBackupSettings(stack, moved, Person(user_id=call.identity.user_id))])
    where = f"in {EXTENSION}.backup" if is_in_file else f"with `hivemind backup set {stack}`"
    return CheckedMounts(
        [
            f"{old} was moved, so backups must include {new} instead: set that {where}"
            for old, new in moves.items()
            if old in present.included_host_paths
        ]
    )


def _describe_shared_folders(mounts: Sequence[ProjectMount]) -> list[str]:
    homes = {mount.source: mount.home for mount in mounts if mount.home is not None and mount.home.host_path}
    return [
        f"{source}: other services use this folder, so the stack uses it in place, on node {home.node_id}. Deploys do"
        " not upload to it, and it is neither replicated nor backed up by default"
        for source, home in homes.items()
    ]


def _describe_replaced_host_paths(review: MountReview) -> list[str]:
    aliases = (each for each in review.wanted.values() if each.volume and each.source.startswith("/"))
    return [
        f"{source}: its data is in volume {address}, so the services get that, and not the files at this host path"
        for source, address in {each.source: each.address for each in aliases if each.host_path != each.source}.items()
    ]


def _inherit_moved_records(review: MountReview, new: MountSource, home: SourceHome) -> list[MountSource]:
    """Return `new` and, if it is a node's folder that was moved, its former paths. Earlier versions need those."""
    path = new.origins[0].place.path if new.origins and home.host_path else None
    moved = [record for record, now in review.recorded.in_place_moves if now == path]
    homes = (address for each in moved for address in (*each.source.former_homes, each.make_home().address))
    former_paths = sorted({each.source.path for each in moved}.difference(review.homes))
    return [
        *(replace(new, path=each, is_former=True) for each in former_paths),
        replace(new, former_homes=tuple(dict.fromkeys(homes))),
    ]


def _plan_record(review: MountReview, wanted: DesiredObjects, *, is_unprivileged: bool) -> list[AnyCommand]:
    state, stack, facts = review.state, review.stack, review.facts
    if state.feature_level < SOURCE_HOMES:
        return []
    existing, origins = map_homes(state, stack, wanted.volumes), facts.origins
    sources: dict[str, tuple[MountSource, ...]] = {}
    embedded, written = [], {mount.source for mount in facts.mounts if not mount.read_only}
    for source, home in sorted({mount.source: mount.home for mount in facts.mounts}.items(), key=lambda pair: pair[0]):
        known: tuple[SourceOrigin, ...] = ()
        if origins is not None and source in origins.paths:
            known = (replace(origins.make_origin(source, stack), is_unprivileged=is_unprivileged),)
        if home is not None:
            record = MountSource(
                path=source,
                sub_path=home.sub_path,
                is_written=source in written,
                is_file=facts.get_source(source).kind == "file",
                origins=known,
                samples=facts.get_source(source).samples,
            )
            sources[home.volume] = (*sources.get(home.volume, ()), *_inherit_moved_records(review, record, home))
        elif source.startswith(".."):
            embedded.append(MountSource(path=source, origins=known))
    for name in wanted.volumes.keys() - sources.keys():
        if name not in existing or existing[name].sources is None:
            sources[name] = ()
    command = RecordSources(stack, dict(sorted(sources.items())), embedded=tuple(embedded))
    return [command] if changes_records(state, command) else []

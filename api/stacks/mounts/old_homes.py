"""The homes whose project folder is not recorded, because a version before 0.9.0 deployed them, and their traces."""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from api.dispatch.call import Call
from api.formats.compose.mounts.facts import SourceHome
from api.formats.compose.mounts.layout import derive_names
from api.stacks.mounts.review import MountReview
from api.views.stack import FOLDER_LABEL, find_stack_files_secret
from consensus.model.anonymous_volume import APP_LABEL
from consensus.model.mount_source import MountSource, find_relative_path
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store import secondary_indexes
from consensus.store.state import State

FileMatch = Literal["same", "similar", "different", "unknown"]
"""How a source's files compare with those last copied to a volume: most are the `same`, they may be edits of those
and are `similar`, or they are all `different`. It is `unknown` if there are none to compare.
"""


class OldHome(Struct, frozen=True):
    """A home without an origin. It has no `record` if its stack or mount was removed before the upgrade."""

    volume: Volume
    record: MountSource | None = None

    @property
    def stack(self) -> str:
        return self.volume.namespace

    @property
    def place(self) -> SourceHome:
        return SourceHome(strip_namespace(self.volume.name), self.record.sub_path if self.record else "")

    def had_source(self, source: str) -> bool:
        return self.record.path == source if self.record else self.place.volume in derive_names(source)


async def compare_files(call: Call, review: MountReview, source: str, old: OldHome) -> FileMatch:
    facts, volume = review.facts.get_source(source), old.volume
    local = facts.first_files
    if not local or volume.node_id is None:
        return "unknown"
    entries, top = await call.deps.volumes.fetch_last_sync(volume.node_id, volume.name), old.place.sub_path
    copied = {
        inner or ".": entry.content
        for path, entry in entries.items()
        if entry.kind == "file" and (inner := find_relative_path(path, top)) is not None
        # The client skips hidden files.
        if "/." not in f"/{inner}"
    }
    if 2 * sum(copied.get(path) == digest for path, digest in local.items()) > min(len(local), len(copied)):
        return "same"
    if not (entries or FOLDER_LABEL in volume.labels):
        # The stack's folder had no files, but may have got some since.
        return "unknown" if may_be_edited_in_place(review, source, old) else "different"
    is_newer = facts.modified_at_s > find_last_deploy_s(review.state, old)
    if any(is_newer or local[path] in ("", copied[path]) for path in copied.keys() & local.keys()):
        return "similar"
    return "different" if copied else "unknown"


def find_last_deploy_s(state: State, old: OldHome) -> float:
    """Return the time of the stack's last deploy or, if it was removed, of the home's first."""
    files = find_stack_files_secret(state, old.stack)
    return max(old.volume.created_at_s, 0.0 if files is None else files.updated_at_s)


def may_be_its_folder(review: MountReview, old: OldHome) -> bool:
    """Return False if the project's folder was created after the last deploy of `old`, as a clone or a copy is."""
    origins = review.facts.origins
    created_at_s = origins and origins.describe_place(origins.project).created_at_s
    return not created_at_s or created_at_s <= find_last_deploy_s(review.state, old)


def may_be_edited_in_place(review: MountReview, source: str, old: OldHome) -> bool:
    """Return whether the source's files have changed since the last deploy, in a folder that may be the stack's."""
    is_newer = review.facts.get_source(source).modified_at_s > find_last_deploy_s(review.state, old)
    return is_newer and may_be_its_folder(review, old)


def list_old_homes(state: State, stack: str) -> Iterator[OldHome]:
    """Yield the homes of a stack that may have written data, and that no deploy has reported any facts about."""
    indexes = secondary_indexes.HOMES_BY_STACK, secondary_indexes.UNRECORDED_VOLUMES_BY_STACK
    for key in sorted(key for index in indexes for key in state.find(index, stack)):
        volume = state.volumes[key]
        if volume.type != "local" or volume.node_id is None or APP_LABEL in volume.labels:
            continue
        if volume.sources is None and not is_managed(state, key):
            yield OldHome(volume)
        for each in volume.sources or ():
            is_known = each.origins or each.samples or each.is_chosen or each.is_former
            yield from [OldHome(volume, each)] if each.is_written and each.path[0] == "." and not is_known else []


def list_other_folder_stacks(review: MountReview) -> Iterator[str]:
    """Yield the other stacks with volumes that the user may read, except clones and those from git."""
    state = review.state
    indexes = secondary_indexes.HOMES_BY_STACK, secondary_indexes.UNRECORDED_VOLUMES_BY_STACK
    for stack in sorted({stack for index in indexes for stack in state.list_terms(index)} - {review.stack}):
        has_no_folder = stack in state.previews or stack in state.clones or find_stack_pipeline(state, stack)
        if review.may_read(stack) and not has_no_folder:
            yield stack

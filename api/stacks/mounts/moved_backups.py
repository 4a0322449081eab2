"""Makes a stack's backup settings follow the folders that it uses in place, after they were moved on their node."""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from api.stacks.mounts.container_paths import ContainerPath, MountedData
from api.stacks.mounts.review import MountReview
from consensus.model.backup_policy import StackBackupSettings
from consensus.model.backup_selection import list_host_path_problems, split_node_and_path


def map_moved_folders(review: MountReview, wanted: Mapping[ContainerPath, MountedData]) -> dict[str, str]:
    """Map the old path of each moved folder that the stack mounts to the new one, if the deploy mounts that instead."""
    moves = {record.live_path: path for record, path in review.recorded.in_place_moves}
    before = {each.host_path for each in review.running.values()}
    after = {each.host_path for each in wanted.values()}
    return {old: new for old, new in moves.items() if old in before and old not in after and new in after}


def move_backup_paths(settings: StackBackupSettings, moves: Mapping[str, str]) -> StackBackupSettings:
    """Return the settings with the new paths in place of the included old ones, if the new ones can be included."""
    moves = {old: new for old, new in moves.items() if old in settings.included_host_paths}
    include = _deduplicate([_move_inclusion(each, moves) for each in settings.include or ()])
    if not moves or any(list_host_path_problems(include)):
        return settings
    exclusions = (each.partition(":") for each in settings.exclude if each not in moves.values())
    exclude = _deduplicate([moves.get(path, path) + colon + pattern for path, colon, pattern in exclusions])
    return replace(settings, include=include, exclude=exclude)


def _move_inclusion(choice: str, moves: Mapping[str, str]) -> str:
    node, path = split_node_and_path(choice)
    return choice if path not in moves else f"{node}:{moves[path]}" if node else moves[path]


def _deduplicate(items: Collection[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(items))

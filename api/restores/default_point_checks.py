"""Safety checks for restoring a stack from its newest recovery point (backup) by default. Pure.

They keep that default from selecting a backup of a fresh deploy's empty volumes.
"""

from collections.abc import Sequence

from consensus.model.recovery_point import RecoveryPoint
from consensus.model.stack_backup_contents import StackContents

FRESH_DEPLOY_WINDOW_S = 7 * 86400.0
"""For this long after a new deploy, its data may be a mere placeholder for data that has yet to be restored."""


def explain_unsafe_default_point(
    point: RecoveryPoint, contents: StackContents, newest_first: Sequence[RecoveryPoint]
) -> str:
    """Explain why `point` is unsafe as the default, or return "" if it is safe.

    If it is unsafe, the user must choose between it and the stack's earlier data.
    """
    volumes = [contents.volumes[each.name] for each in point.volumes if not each.host_path]
    began_s = min((each.created_at_s for each in volumes), default=point.at_s)
    if any(each.restored_line for each in volumes) or point.at_s - began_s > FRESH_DEPLOY_WINDOW_S:
        return ""
    earlier = next((each for each in newest_first if each.complete and each.volumes and each.at_s < began_s), None)
    if earlier is None or not any(each.name in contents.volumes for each in earlier.volumes):
        return ""
    return (
        f"stack {point.name!r} was recently deployed with new, empty volumes. `--point {earlier.id}` restores the data"
        f" from before that, and `--point {point.id}` the newest backup of the new volumes"
    )

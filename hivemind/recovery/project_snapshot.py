"""Add a stack's compose project to a recovery point, so that restic alone can restore the application."""

from msgspec.structs import replace

from consensus.model.recovery_point import RecoveryPoint
from hivemind.recovery.export.exportable_point import ExportError
from runtime.backups.repository.repository import Repository
from runtime.preloading import preloaded
from runtime.stores.retries import StoreUnavailable
from runtime.stores.store import StoreError
lazy from hivemind.recovery.export.stacks import StackRecoveryPoint


@preloaded
async def add_compose_project_snapshot(
    repository: Repository, point: RecoveryPoint, contents: bytes
) -> tuple[RecoveryPoint, str]:
    """Write the project snapshot, and return the updated recovery point and a warning or "".

    Hivemind's own restores do not need the snapshot, so most errors only produce the warning. Raises StoreUnavailable.
    """
    try:
        files = await StackRecoveryPoint(repository, point).build_restic_project(contents)
        return replace(point, project=await repository.write_compose_project(point, files)), ""
    except StoreUnavailable:
        raise
    except (ExportError, StoreError) as error:
        return point, f"restic cannot restore the compose file and secrets of this recovery point: {error}"

"""Finds the files that a generated PHP site has written outside its volumes, which no backup contains."""

from collections.abc import Sequence

from msgspec import Struct

from api.deploy_engine.check.writable_layer_data import list_stack_layer_data
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call, SharedApiServices
from api.http.errors import ApiError
from api.http.query import Query
from api.restores.request_identity import make_system_call
from api.views.writable_layer_data import StackLayerData, format_discard_flags
from consensus.model.app_spec import STACK_LABEL
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.volumes.data_transfers import keeps_site_files
from consensus.store.tables import list_rows_by_label

_SCAN_WAITS = 4
"""A request waits 15 s for a scan, which may take a minute. The next request waits for the same scan."""
_MAX_MESSAGE_CHARACTERS = 4000
_UNCHECKED = "the check for files outside volumes failed"


class OmittedFiles(Struct, frozen=True):
    """The files that a backup lacks.

    Attributes:
        gaps: the files, in the format of `RecoveryPoint.uncovered`.
        message: see `PointReport.omission`.
    """

    gaps: dict[str, str] = {}
    message: str = ""


async def find_omitted_site_files(services: SharedApiServices, stack: str) -> OmittedFiles:
    """Return what a PHP site has outside its volumes and `discard_paths`, or may have, if it cannot be checked."""
    if not keeps_site_files(services.deps.replica.state, stack):
        return OmittedFiles()
    call = make_system_call(services, stack)
    call.query = Query([("scan", "true")])
    try:
        discarded = load_settings_for_next_deploy(call, stack).build.discard_paths
        found = [] if "/" in discarded else await _scan_services(call, stack)
    except ApiError as error:
        return OmittedFiles({"the site's files": _UNCHECKED}, f"{_UNCHECKED}: {error.message}")
    return _describe_omission(stack, found, discarded) if found else OmittedFiles()


async def _scan_services(call: Call, stack: str) -> list[StackLayerData]:
    found: list[StackLayerData] = []
    for _ in range(_SCAN_WAITS):
        state = call.state
        apps = list_rows_by_label(state, "apps", stack, STACK_LABEL, stack)
        found = await list_stack_layer_data(call, stack, [app for app in apps if not is_migration(state, app)]) or []
        if all(each.paths for each in found):
            break
    return found


def _describe_omission(stack: str, found: Sequence[StackLayerData], discarded: Sequence[str]) -> OmittedFiles:
    gaps = {path: "outside a volume" for each in found for path in each.paths}
    unchecked = {f"the files of {each.service}": _UNCHECKED for each in found if not each.paths}
    flags = format_discard_flags([*discarded, *gaps] if gaps else ["/"])
    start = "the recovery point has the volumes and databases, but no files outside them"
    message = (
        f"{start}: {'; '.join(each.message for each in found)}. To do without such files, in deploys too, run"
        f" `hivemind set web -n {stack} {flags}`"
    )
    if len(message) > _MAX_MESSAGE_CHARACTERS:
        # Half of the advice would delete the files that the other half keeps.
        message = f"{start}: `hivemind stack info {stack}` names them, with the commands that keep them"
    return OmittedFiles(gaps | unchecked, message)

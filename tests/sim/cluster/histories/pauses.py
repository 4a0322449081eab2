"""`pause-holds`: a paused worker or cron job stays stopped, and the status names it, until a command resumes it."""

from typing import Any

from tests.sim.cluster.histories.project import EXTENSIONS, STACK
from tests.sim.cluster.histories.record import Effect, Operation
from tests.sim.cluster.histories.user import User

INVARIANT = "pause-holds"


async def get_extension(user: User, name: str) -> Any:
    return await user.get(f"/{'jobs' if EXTENSIONS[name] else 'apps'}/{name}", namespace=STACK, consistent="true")


async def find_broken_pause(user: User, stack: dict[str, Any]) -> tuple[str, str] | None:
    operations = [each for each in user.record.operations if each.status != "refused"]
    for name in EXTENSIONS:
        pauses = [each for each in operations if each.step == ("pause", name)]
        if not pauses and name in stack["paused"]:
            return INVARIANT, f"the status calls {name} paused, but nobody has paused it"
        if not pauses or (pause := pauses[-1]).status != "done":
            continue
        if any(each.ended_s >= pause.began_s and _may_resume(each, name) for each in operations):
            continue
        service = await get_extension(user, name)
        # A service that was deleted and created again is another one.
        if service is None or service["created_at"] != pause.subject_created_at:
            continue
        if not (service["suspended"] if EXTENSIONS[name] else service["status"] == "scaled_down"):
            return INVARIANT, f"{name} runs again after {pause}"
        if name not in stack["paused"]:
            return INVARIANT, f"the status does not name the pause of {name}: {stack['summary']['message']}"
    return None


def _may_resume(operation: Operation, name: str) -> bool:
    is_requested_deploy = operation.reads_files and not operation.is_automatic
    starts_all = bool(operation.effect & (Effect.STARTS | Effect.RESTORES))
    return is_requested_deploy or starts_all or operation.step == ("resume", name)

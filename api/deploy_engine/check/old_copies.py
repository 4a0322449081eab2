"""Checks a deploy plan for host paths that are only old copies; see `api.admission.old_copies`."""

from collections.abc import Sequence

import trio

from api.admission.old_copies import reject_old_copies
from api.deploy_engine.plan.stages import DeployPlan
from api.dispatch.call import Call
from consensus.commands import AnyCommand, RecordSources


def is_never_refused(call: Call, stack: str) -> bool:
    """Return whether the deploy returns to an earlier commit, or is for a preview, whose data is disposable."""
    run = None if call.identity.run is None else call.state.pipeline_runs.get(call.identity.run.id)
    return stack in call.state.previews or (run is not None and run.reason == "rollback")


async def check_planned_host_paths(call: Call, plan: DeployPlan, records: Sequence[AnyCommand]) -> None:
    """Raise DecisionNeeded if the plan mounts an old copy. `records` are the commands that are committed with it."""
    if call.allows_old_copies or is_never_refused(call, plan.stack):
        return
    recorded = (each.sources for each in records if isinstance(each, RecordSources))
    homes = {name for each in recorded for name, sources in each.items() if sources}
    volumes = {name: each for name, each in plan.wanted.volumes.items() if name not in homes}
    specs = [each.spec for each in plan.changes if each.spec is not None]
    await trio.to_thread.run_sync(reject_old_copies, plan.state, plan.stack, specs, call.may_read_volumes, volumes)

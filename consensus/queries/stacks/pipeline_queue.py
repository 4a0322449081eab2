"""Per-tenant concurrency limit for pipeline runs: decides which runs must queue behind others."""

from consensus.model.pipeline_run import PipelineRun
from consensus.store import secondary_indexes
from consensus.store.quota_usage import find_tenant_with_compute_quota
from consensus.store.state import State


class TenantRunSlots:
    """Tracks each tenant's run slot.

    A tenant with a CPU or memory quota may have one run using containers at a time.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._taken: dict[str, str] = {}
        for run in map(state.pipeline_runs.__getitem__, state.find(secondary_indexes.RUNS_BY_END, False)):
            if run.node_id and not run.has_begun_deployment:
                self.occupy_slot(run)

    def may_start_run(self, run: PipelineRun) -> bool:
        tenant = find_tenant_with_compute_quota(self._state, run.namespace)
        return tenant is None or self._taken.get(tenant.id, run.id) == run.id

    def occupy_slot(self, run: PipelineRun) -> None:
        tenant = self._state.find_tenant(run.namespace)
        if tenant is not None:
            self._taken[tenant.id] = run.id

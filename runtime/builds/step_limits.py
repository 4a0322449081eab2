"""Computes the CPU and memory limits for the steps of pipelines and Dockerfile builds."""

from consensus.model.sizes_and_durations import memory_bytes
from consensus.store.quota_usage import find_tenant_with_compute_quota
from consensus.store.state import State
from runtime.engine.docker.build_step_cgroups import StepLimits

MIN_LIMITS = StepLimits(cpu_cores=0.1, memory_bytes=128 * 1024**2)
"""The minimum limits. Smaller ones would kill every command immediately, and Docker treats 0 as unlimited."""


def compute_step_limits(state: State, namespace: str, most: StepLimits) -> StepLimits:
    """Return the limits for a step in `namespace`: its tenant's quotas, capped at `most`."""
    tenant = find_tenant_with_compute_quota(state, namespace)
    if tenant is None:
        return most
    cpu_cores, memory = tenant.resource_quotas.cpu_limit, tenant.resource_quotas.memory_limit
    return StepLimits(
        cpu_cores=most.cpu_cores if cpu_cores is None else min(most.cpu_cores, max(MIN_LIMITS.cpu_cores, cpu_cores)),
        memory_bytes=most.memory_bytes
        if memory is None
        else min(most.memory_bytes, max(MIN_LIMITS.memory_bytes, memory_bytes(memory))),
    )

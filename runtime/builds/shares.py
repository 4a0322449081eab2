"""What the steps of pipelines and Dockerfiles may use. Pure."""

from __future__ import annotations

from consensus.model.quantity import memory_bytes
from consensus.store.state import State
from consensus.store.tenancy import find_limited_tenant
from runtime.engine.docker.step_cgroups import StepLimits

LEAST = StepLimits(cpu_cores=0.1, memory_bytes=128 * 1024**2)
"""A smaller quota would end each command at once. Docker takes 0 for no limit."""


def share(state: State, namespace: str, most: StepLimits) -> StepLimits:
    """The limits of a container of `namespace`: those of its tenant's quotas, but no more than `most`."""
    tenant = find_limited_tenant(state, namespace)
    if tenant is None:
        return most
    cpu_cores, memory = tenant.resource_quotas.cpu_limit, tenant.resource_quotas.memory_limit
    return StepLimits(
        cpu_cores=most.cpu_cores if cpu_cores is None else min(most.cpu_cores, max(LEAST.cpu_cores, cpu_cores)),
        memory_bytes=most.memory_bytes
        if memory is None
        else min(most.memory_bytes, max(LEAST.memory_bytes, memory_bytes(memory))),
    )

"""Resolves named ports in health checks and lifecycle hooks.

For example, ``port: metrics`` refers to the port with that name in the spec's `ports`.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import CHECKS, ContainerSettings
from consensus.model.health_check import GrpcProbe, HealthCheck, HttpProbe, LifecycleAction, TcpProbe


def resolve_port_names(spec: AppSpec) -> AppSpec:
    """Return `spec` with the port names in all checks and hooks replaced by container port numbers."""
    names = spec.tcp_port_names
    if not names:
        return spec
    spec = _resolve_in_container(spec, names)
    if not spec.sidecars:
        return spec
    return replace(spec, sidecars=[_resolve_in_container(sidecar, names) for sidecar in spec.sidecars])


def _resolve_in_container[C: ContainerSettings](settings: C, names: Mapping[str, int]) -> C:
    changes = {}
    for field in CHECKS:
        check: HealthCheck | LifecycleAction | None = getattr(settings, field, None)
        for kind in ("http", "tcp", "grpc"):
            probe: HttpProbe | TcpProbe | GrpcProbe | None = getattr(check, kind, None)
            if check is not None and probe is not None and isinstance(probe.port, str) and probe.port in names:
                changes[field] = replace(check, **{kind: replace(probe, port=names[probe.port])})
    return replace(settings, **changes) if changes else settings

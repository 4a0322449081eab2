"""Detection of container settings that grant access to the host, such as bind mounts or `privileged`.

The criteria follow Kubernetes' "baseline" Pod Security Standard: https://kubernetes.io/docs/concepts/security/
"""

from collections.abc import Iterable, Iterator
from typing import Any

from consensus.model.container_settings import ContainerSettings
from consensus.model.container_value_parsers import normalize_capability
from consensus.model.node import Node
from consensus.model.process_engine_support import PROCESS
from consensus.model.workload import WorkloadSpec

DELEGATED_LABEL = "hivemind.delegated"
"""The label that delegates an app or job with host access to ordinary users.

If its value is ``true``, everyone with permission to change the app or job may do so despite its host access.
"""
TRUST_LABEL = "hivemind.trusts"
"""The node label that lists the namespaces whose users may run commands on a process engine node.

The value has the form ``shop+blog``, or ``*`` for all namespaces.
"""

_DEFAULT_CAPABILITIES = frozenset((
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
))  # fmt: skip
"""Capabilities that the engine gives to every container."""
_RESTRICTIONS = ("no-new-privileges",)
"""Security options that only remove privileges."""


def host_access(spec: WorkloadSpec) -> dict[str, Any]:
    """Return the settings of a valid `spec` that grant host access, by field path. Empty if there are none."""
    return {path: value for path, value in _iter_host_settings(spec) if value}


def _iter_host_settings(spec: WorkloadSpec) -> Iterator[tuple[str, Any]]:
    for name in ("network_mode", "pid", "ipc"):
        yield name, getattr(spec, name) == "host"
    for prefix, container in spec.containers:
        yield from ((f"{prefix}{name}", value) for name, value in _iter_container_host_settings(container))


def _iter_container_host_settings(container: ContainerSettings) -> Iterator[tuple[str, Any]]:
    yield "binds", container.binds
    yield "privileged", container.privileged
    yield "devices", container.devices
    yield "gpus", container.gpus
    yield "cap_add", list_non_default_capabilities(container.cap_add)
    yield "security_opt", list_unsafe_security_options(container.security_opt)


def list_non_default_capabilities(names: Iterable[str]) -> list[str]:
    """Return the capabilities among `names` that containers do not have by default."""
    return sorted({normalize_capability(name) for name in names} - _DEFAULT_CAPABILITIES)


def list_unsafe_security_options(options: Iterable[str]) -> list[str]:
    """Return the security options that can give a container additional privileges."""
    return [option for option in options if not option.startswith(_RESTRICTIONS)]


def is_delegated_to_ordinary_users(spec: WorkloadSpec) -> bool:
    return spec.labels.get(DELEGATED_LABEL) == "true"


def accepts_namespace_users(node: Node, namespace: str) -> bool:
    """Return whether the node may run workloads in `namespace` from users with namespace-scoped permissions."""
    return node.facts.engine != PROCESS or trusts(node, namespace)


def trusts(node: Node, namespace: str) -> bool:
    """Return whether an admin has allowed the users of `namespace` to run commands on the node's host."""
    trusted = node.all_labels.get(TRUST_LABEL, "").replace(",", "+").split("+")
    return namespace in trusted or "*" in trusted

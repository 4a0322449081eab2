"""Which settings of containers give them power over their node.

The line is that of Kubernetes' Pod Security Standard "baseline": https://kubernetes.io/docs/concepts/security/
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from consensus.model.container_settings import ContainerSettings
from consensus.model.container_values import capability
from consensus.model.engine_support import PROCESS
from consensus.model.node import Node
from consensus.model.workload import WorkloadSpec

DELEGATED_LABEL = "hivemind.delegated"
"""With the value ``true``, all who may change an app or job may do so although it has power over its node."""
TRUST_LABEL = "hivemind.trusts"
"""The label of a node with the process engine that names the namespaces whose users may run commands on it:
``shop+blog``, or ``*`` for all."""

_HARMLESS = frozenset((
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
))  # fmt: skip
"""Capabilities that the engine gives to every container."""
_RESTRICTIONS = ("no-new-privileges",)
"""Security options that only take rights away."""


def host_access(spec: WorkloadSpec) -> dict[str, Any]:
    """The values of these settings in a valid `spec`, by field path. Empty if its containers are confined."""
    return {path: value for path, value in _settings(spec) if value}


def _settings(spec: WorkloadSpec) -> Iterator[tuple[str, Any]]:
    for name in ("network_mode", "pid", "ipc"):
        yield name, getattr(spec, name) == "host"
    for prefix, container in spec.containers:
        yield from ((f"{prefix}{name}", value) for name, value in _of_container(container))


def _of_container(container: ContainerSettings) -> Iterator[tuple[str, Any]]:
    yield "binds", container.binds
    yield "privileged", container.privileged
    yield "devices", container.devices
    yield "gpus", container.gpus
    yield "cap_add", added_capabilities(container.cap_add)
    yield "security_opt", loosening_options(container.security_opt)


def added_capabilities(names: Iterable[str]) -> list[str]:
    """The capabilities among `names` that containers do not have by default."""
    return sorted({capability(name) for name in names} - _HARMLESS)


def loosening_options(options: Iterable[str]) -> list[str]:
    """The security options that can give containers more rights."""
    return [option for option in options if not option.startswith(_RESTRICTIONS)]


def is_delegated(spec: WorkloadSpec) -> bool:
    return spec.labels.get(DELEGATED_LABEL) == "true"


def is_open_to_roles(node: Node, namespace: str) -> bool:
    """Whether the node runs what users write whose rights are limited to namespaces, in `namespace`."""
    return node.facts.engine != PROCESS or trusts(node, namespace)


def trusts(node: Node, namespace: str) -> bool:
    """Return whether an admin trusts the users of `namespace` with the node's machine."""
    trusted = node.all_labels.get(TRUST_LABEL, "").replace(",", "+").split("+")
    return namespace in trusted or "*" in trusted

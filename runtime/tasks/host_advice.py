"""Advice for an HTTP check that an app may have rejected because of its `Host` header. Does no I/O."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.failure_advice import HOST_ADVICE
from consensus.model.health_check import AUTO_HOST, AUTO_HOST_HEADER, HealthCheck, HttpProbe
from consensus.model.namespace import strip_namespace
from runtime.tasks.sidecar_specs import SideContainerSpec


def advise_on_rejected_host(spec: AppSpec, check: HealthCheck, domains: Sequence[str]) -> str:
    """Return the fix for one of the checks of `spec`, or "" if it is no HTTP check or has its own `Host`."""
    if (probe := check.http) is None or probe.has_fixed_host:
        return ""
    if probe.sends_domain:
        fix = f"add {domains[0]} to them" if domains else "add its domain first, or remove that restriction"
    elif check is spec.health_check and (command := _format_set_command(spec, probe)):
        fix = f"run `{command}` to send its domain as Host"
    else:
        fix = f"give the check the header `{AUTO_HOST_HEADER}: {AUTO_HOST}` to send its domain as Host"
    return f"{HOST_ADVICE}{fix}"


def _format_set_command(spec: AppSpec, probe: HttpProbe) -> str:
    """Return the command that recreates a health check's probe; "" if its flag would lose a part of the probe."""
    is_service = STACK_LABEL in spec.labels and not isinstance(spec, SideContainerSpec)
    # A secret reference has a dollar sign, and a backtick would end the command in a message.
    if not is_service or probe != HttpProbe(path=probe.path, port=probe.port) or {"$", "`"} & set(probe.path):
        return ""
    target = f"{probe.port or ''}{probe.path}"
    return shlex.join(["hivemind", "set", f"{spec.namespace}/{strip_namespace(spec.name)}", "--health-http", target])

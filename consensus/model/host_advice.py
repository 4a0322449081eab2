"""Advice for an HTTP check that an app may have rejected because of its `Host` header."""

import shlex
from collections.abc import Sequence

from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.failure_advice import HOST_ADVICE
from consensus.model.health_check import AUTO_HOST, AUTO_HOST_HEADER, HealthCheck, HttpProbe
from consensus.model.namespace import strip_namespace

ADD_HEADER = f"give the check the header `{AUTO_HOST_HEADER}: {AUTO_HOST}`"
SEND_DOMAIN = "to send its domain as Host"
"""The end of the advice for a check that sends the replica's address."""


def advise_on_rejected_host(check: HealthCheck, domains: Sequence[str], command: Sequence[str]) -> str:
    """Return the fix for a check, or "" if it is no HTTP check or has its own `Host`.

    `command` is from `make_host_command`, or empty if that does not apply to this check.
    """
    if (probe := check.http) is None or probe.has_fixed_host:
        return ""
    if probe.sends_domain:
        fix = f"add {domains[0]} to them" if domains else "add its domain first, or remove that restriction"
    else:
        fix = f"run `hivemind {shlex.join(command)}` {SEND_DOMAIN}" if command else f"{ADD_HEADER} {SEND_DOMAIN}"
    return f"{HOST_ADVICE}{fix}"


def make_host_command(spec: AppSpec) -> tuple[str, ...]:
    """Return the arguments that make a service's health check send its domain.

    Returns none outside a stack, or if the flag would lose a part of the probe.
    """
    probe = None if spec.health_check is None else spec.health_check.http
    if probe is None or STACK_LABEL not in spec.labels or probe != HttpProbe(path=probe.path, port=probe.port):
        return ()
    port = spec.tcp_port_names.get(probe.port) if isinstance(probe.port, str) else probe.port
    # A secret reference has a dollar sign, and a backtick would end the command in a message.
    if {"$", "`"} & set(probe.path):
        return ()
    service = f"{spec.labels[STACK_LABEL]}/{strip_namespace(spec.name)}"
    return "set", service, "--health-http", f"{port or ''}{probe.path}"

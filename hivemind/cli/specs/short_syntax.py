"""Parse Docker's short syntax for spec fields, such as ``8080:80`` for a port, in CLI flags and spec files."""

import ipaddress
import os
import re
from collections.abc import Iterable
from typing import Any

import click

from hivemind.cli.specs.container_options import expand_container_short_forms
from hivemind.cli.specs.mount_syntax import expand_short_mount_syntax
from hivemind.cli.specs.route_syntax import expand_short_route_syntax
lazy from consensus.model.image_update import expand_image_updates_shorthand

_MAX_PORT = 65535
_RANGES = re.compile(
    r"(?:(?P<before>.*:)?(?P<host>\d+)-(?P<host_end>\d+):)?(?P<first>\d+)-(?P<last>\d+)(?P<after>/\w+)?"
)


def expand_short_forms(body: dict[str, Any]) -> dict[str, Any]:
    """Expand all short syntax in the spec `body`, in place, and return it.

    Examples: ``ports: ["8080:80"]``, ``volumes: ["data:/data"]``, ``env: ["A=1"]``, ``routes: [shop.example.com]`` and
    ``restart: on-failure:3``. Raises click.UsageError, which names the malformed field.
    """
    if isinstance(ports := body.get("ports"), list):
        body["ports"] = [
            each
            for i, item in enumerate(ports)
            for each in (parse_ports(f"ports[{i}]", str(item)) if isinstance(item, str | int) else [item])
        ]
    expand_short_route_syntax(body)
    expand_short_mount_syntax(body)
    expand_container_short_forms(body)
    for field in ("env", "labels"):
        if isinstance(items := body.get(field), list):
            body[field] = dict(_parse_assignments(field, items))
    if "image_updates" in body:
        body["image_updates"] = expand_image_updates_shorthand(body["image_updates"])
    policy = body.get("restart")
    if isinstance(policy, str) or policy is False:
        body["restart"] = restart("restart", policy or "no")  # YAML reads `no` as false.
    return body


def _parse_assignments(field: str, items: Iterable[Any]) -> Iterable[tuple[str, str]]:
    """Parse a list of ``KEY=VALUE`` strings for `env` or `labels`.

    As with ``docker run -e NAME``, an environment variable without a value is copied from this process, if it is set.
    """
    for i, item in enumerate(items):
        if field == "env" and isinstance(item, str) and item and "=" not in item:
            if item in os.environ:
                yield item, os.environ[item]
        else:
            yield parse_key_value(f"{field}[{i}]", str(item))


def parse_key_value(where: str, text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise click.UsageError(f"{where}: expected KEY=VALUE, got {text!r}")
    return key, value


def parse_ports(where: str, text: str) -> list[dict[str, Any]]:
    """Parse ports given as ``8080:80``, as a range (``8000-8002:80-82``), or as ``published=8080,target=80``.

    Every form may include ``,mode=host``.
    """
    text, mode = split_port_mode(where, text)
    fields = dict(part.partition("=")[::2] for part in text.split(",")) if "target=" in text else {}
    if fields and fields.keys() <= {"published", "target", "protocol"}:
        published = f"{fields['published']}:" if "published" in fields else ""
        text = f"{published}{fields['target']}/{fields.get('protocol', 'tcp')}"
    return [port | mode for port in _parse_port_range(where, text)]


def split_port_mode(where: str, text: str) -> tuple[str, dict[str, str]]:
    """Split ``mode=…`` off a port string. Return the rest, and the port fields that the mode sets."""
    parts = text.split(",")
    modes = [part.removeprefix("mode=") for part in parts if part.startswith("mode=")]
    if modes not in ([], ["ingress"], ["host"]):
        raise click.UsageError(f"{where}: expected mode=ingress or mode=host, got {text!r}")
    return ",".join(part for part in parts if not part.startswith("mode=")), {"mode": "host"} if "host" in modes else {}


def _parse_port_range(where: str, text: str) -> list[dict[str, Any]]:
    if (ranges := _RANGES.fullmatch(text)) is not None:
        first, last = int(ranges["first"]), int(ranges["last"])
        host, host_end = int(ranges["host"] or 0), int(ranges["host_end"] or 0)
        if last < first or (host and host_end - host != last - first):
            raise click.UsageError(f"{where}: expected ranges of the same length, got {text!r}")
        if last > _MAX_PORT:
            raise click.UsageError(f"{where}: expected ports up to {_MAX_PORT}, got {text!r}")
        before, after = ranges["before"] or "", ranges["after"] or ""
        return [
            _parse_port(where, f"{before}{f'{host + i}:' if host else ''}{first + i}{after}")
            for i in range(last - first + 1)
        ]
    return [_parse_port(where, text)]


def _parse_port(where: str, text: str) -> dict[str, Any]:
    """Parse ``[[ADDRESS:]HOST:]CONTAINER[/PROTOCOL]``, with brackets around an IPv6 address."""
    numbers, _, protocol = text.partition("/")
    published, colon, container = numbers.rpartition(":")
    address, at_address, host = published.rpartition(":")
    try:
        spec: dict[str, Any] = {"container_port": int(container)}
        if colon:
            spec["host_port"] = int(host)
        if at_address:
            spec["host_address"] = str(_parse_address(address))
    except ValueError as error:
        raise click.UsageError(f"{where}: expected [[ADDRESS:]HOST:]CONTAINER[/tcp|/udp], got {text!r}") from error
    if protocol:
        spec["protocol"] = protocol
    return spec


def _parse_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an IP address. Raises ValueError."""
    if text.startswith("[") and text.endswith("]"):
        return ipaddress.IPv6Address(text[1:-1])
    return ipaddress.IPv4Address(text)


_KUBERNETES_RESTART_POLICIES = {"Always": "always", "OnFailure": "on-failure", "Never": "no"}


def restart(where: str, text: str) -> dict[str, Any]:
    policy, colon, attempts = text.partition(":")
    policy = _KUBERNETES_RESTART_POLICIES.get(policy, policy)
    if policy == "unless-stopped":
        # A stopped app has no replicas, so `always` already behaves like `unless-stopped`.
        policy = "always"
    if policy not in ("always", "on-failure", "no") or (colon and not attempts.isdecimal()):
        raise click.UsageError(f"{where}: expected always, on-failure or no, optionally with :MAX, got {text!r}")
    return {"policy": policy, **({"max_attempts": int(attempts)} if colon else {})}

"""Format sizes, times and ports in human-readable form. Does no I/O."""

import re
from collections.abc import Mapping, Sequence
from typing import Any
lazy from datetime import UTC, datetime

_SIZES = re.compile(
    r"(?!total$)(?:(?:memory|disk|storage|network|block)_)?(?:total|available|usage|rx|tx|read|write|size|bytes)"
)
"""Matches the API fields that hold a number of bytes, if their value is an integer. A plain `total` is a count."""
_MEMORY = re.compile(r"memory(?:_limit)?")
_MIN_RANGE = 10
"""The minimum number of consecutive ports that is shown as a range."""
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z")
_UNITS_S = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


def format_size(size_bytes: float) -> str:
    """Format a size, as in ``18.5MiB``."""
    for unit in ("B", "KiB", "MiB"):
        if size_bytes < 1024:
            return f"{size_bytes:.0f}{unit}" if unit == "B" else f"{size_bytes:.1f}{unit}"
        size_bytes /= 1024
    return f"{size_bytes:.1f}GiB"


def format_if_byte_size_field(name: str, value: Any) -> Any:
    """Return `value` with a size unit if the field `name` holds bytes, and unchanged otherwise."""
    is_size = type(value) is int and value > 0 and (_SIZES.fullmatch(name) or _MEMORY.fullmatch(name))
    return format_size(value) if is_size else value


def format_relative_time(text: str, now_s: float) -> str:
    """Format an API timestamp as ``5m ago`` or ``in 89d``. Any other text is returned unchanged."""
    if not _TIME.fullmatch(text):
        return text
    past_s = now_s - datetime.fromisoformat(text).astimezone(UTC).timestamp()
    unit, length_s = next((unit for unit in _UNITS_S if abs(past_s) >= 2 * unit[1]), _UNITS_S[-1])
    number = f"{abs(past_s) // length_s:.0f}{unit}"
    # The clocks of this machine and of the nodes may differ a little.
    return f"{number} ago" if past_s > -2 else f"in {number}"


def with_formatted_ports(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return an app or a container with its ports formatted as Docker does: ``8080->80/tcp, 9000-9100/udp``."""
    runs: list[list[Mapping[str, Any]]] = []
    for port in row.get("ports") or ():  # Hivemind's first version returns no ports.
        if runs and _is_consecutive_port(port, runs[-1][-1]):
            runs[-1].append(port)
        else:
            runs.append([port])
    ranges = [part for run in runs for part in ([run] if len(run) >= _MIN_RANGE else [[port] for port in run])]
    return {**row, "ports": [_format_port_range(ports) for ports in ranges]}


def _is_consecutive_port(port: Mapping[str, Any], before: Mapping[str, Any]) -> bool:
    expected = before["protocol"], before["container_port"] + 1, before["host_port"] and before["host_port"] + 1
    return (port["protocol"], port["container_port"], port["host_port"]) == expected


def _format_port_range(ports: Sequence[Mapping[str, Any]]) -> str:
    def numbers(field: str) -> str:
        return f"{ports[0][field]}-{ports[-1][field]}" if len(ports) > 1 else str(ports[0][field])

    target = f"{numbers('container_port')}/{ports[0]['protocol']}"
    return target if ports[0]["host_port"] is None else f"{numbers('host_port')}->{target}"

"""Merges compose files that normalisation.py has normalised. Later files override earlier ones.

Mappings are merged by key. Lists are merged by the identity of their items, such as a mount's target or a port's
number. Other values are replaced.
"""

from collections.abc import Callable, Mapping
from typing import Any

from api.formats.compose.loader.yaml_parsing import OverrideTag, ResetTag

_REPLACED_LISTS = frozenset({"command", "entrypoint", "test"})
"""Keys whose lists are replaced as a whole instead of being merged."""
_LIST_MERGE_KEYS: Mapping[str, Callable[[Any], object]] = {
    "ports": lambda port: tuple(port.get(name) for name in ("host_ip", "target", "published", "protocol", "short")),
    "volumes": lambda mount: mount.get("target"),
    "devices": lambda device: device.get("target") if isinstance(device, dict) else repr(device),
    "secrets": lambda file: file.get("target") or file.get("source"),
    "configs": lambda file: file.get("target") or file.get("source"),
    "env_file": lambda file: file["path"],
    "extra_hosts": lambda host: host,
}


def merge(below: Any, above: Any, name: str = "") -> Any:
    """Merge `above` over `below` and return the result. `name` is the key under which both appear."""
    if isinstance(above, OverrideTag):
        return above.value
    if isinstance(below, dict) and isinstance(above, dict):
        if name == "logging" and below.get("driver") != above.get("driver", below.get("driver")):
            return above  # options are specific to the driver
        result = dict(below)
        for key, value in above.items():
            if isinstance(value, ResetTag):
                result.pop(key, None)
            elif key in result and result[key] is not None and value is not None:
                result[key] = merge(result[key], value, key)
            elif value is not None or key not in result:
                result[key] = drop_merge_markers(value)
        return result
    if isinstance(below, list) and isinstance(above, list) and name not in _REPLACED_LISTS:
        identity = _LIST_MERGE_KEYS.get(name, repr)
        return list({identity(item): item for item in (*below, *above)}.values())
    return drop_merge_markers(above)


def drop_merge_markers(value: Any) -> Any:
    """Return `value` with its `!reset` entries removed and its `!override` markers unwrapped."""
    if isinstance(value, OverrideTag):
        return drop_merge_markers(value.value)
    if isinstance(value, dict):
        return {key: drop_merge_markers(item) for key, item in value.items() if not isinstance(item, ResetTag)}
    return value

"""Expands the `volumes_from` key of compose services into explicit mounts. Pure."""

from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any

from consensus.encoding.expansion_limits import ExpansionBudget

_VALUES_PER_MOUNT = 5


def expand_volumes_from(
    services: Mapping[str, Any], allowance: ExpansionBudget
) -> tuple[dict[str, Any], list[tuple[str, str]]]:
    """Return the services with their `volumes_from` mounts copied in, and a list of (location, warning).

    `volumes_from` is left in place, and rejected later, if it names a container, a service with no mounts in the file,
    or a service with an anonymous volume. Such a volume belongs to a single replica. Raises TooLarge.
    """
    result, warnings = dict(services), []
    sources = {name: _parse_volumes_from(service) for name, service in services.items()}
    try:
        order = list(TopologicalSorter({name: dict(named) for name, named in sources.items()}).static_order())
    except CycleError:
        return result, []
    for name in order:
        named = sources.get(name)
        if not named or not all(_has_inheritable_mounts(result.get(source)) for source, _ in named):
            continue
        own = result[name].get("volumes") or []
        if not _is_valid_mount_list(own):
            continue
        mounts = {}
        for source, mode in named:
            allowance.spend(values=_VALUES_PER_MOUNT * len(result[source]["volumes"]))
            for mount in result[source]["volumes"]:
                if mount.get("type") != "tmpfs":
                    mounts[mount["target"]] = {**mount, "read_only": True} if mode == "ro" else mount
            message = f"gets the `volumes` of {source}, but no VOLUME of its image"
            warnings.append((f"services.{name}.volumes_from", message))
        mounts |= {mount["target"]: mount for mount in own}
        result[name] = {key: value for key, value in result[name].items() if key != "volumes_from"}
        result[name]["volumes"] = list(mounts.values())
    return result, warnings


def _parse_volumes_from(service: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return (service, mode) for each entry of `volumes_from`. The service is "" for entries of any other form."""
    given = service.get("volumes_from")
    parts = [str(entry).partition(":") for entry in given] if isinstance(given, list) else []
    return [(name if mode in ("", "ro", "rw") else "", mode) for name, _, mode in parts]


def _is_valid_mount_list(mounts: Any) -> bool:
    return isinstance(mounts, list) and all(isinstance(m, dict) and isinstance(m.get("target"), str) for m in mounts)


def _has_inheritable_mounts(service: Mapping[str, Any] | None) -> bool:
    if service is None or service.get("volumes_from") or not _is_valid_mount_list(mounts := service.get("volumes")):
        return False
    shared = [mount for mount in mounts or () if mount.get("type") != "tmpfs"]
    return bool(shared) and all(mount.get("source") for mount in shared)

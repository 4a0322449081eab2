"""Extracts a container's networks, DNS names and links to other containers from `docker inspect` output."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

_WORD = re.compile(r"[a-z0-9](?:[a-z0-9._-]*[a-z0-9])?")
_OF_CONTAINER = "container:"
WITHOUT_DNS = ("bridge", "host", "none", "podman")
"""The engine's built-in networks, on which containers cannot resolve each other by name."""


def get_value_at_dotted_path(document: Mapping[str, Any], path: str) -> Any:
    """Return the value at a dotted path such as ``Config.Env``, or None if it is missing."""
    value: Any = document
    for key in path.split("."):
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


def map_dns_names_by_network(document: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Return the container's DNS names in lower case, by user-defined network."""
    name, short_id = document.get("Name", "").removeprefix("/"), document.get("Id", "")[:12]
    return {
        network: tuple(sorted({each.lower() for each in (name, *(endpoint.get("Aliases") or ()))} - {short_id}))
        for network, endpoint in (get_value_at_dotted_path(document, "NetworkSettings.Networks") or {}).items()
        if network not in WITHOUT_DNS
    }


def list_linked_containers(document: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the IDs or names of the containers that this one shares namespaces with or has legacy links to."""
    modes = (
        get_value_at_dotted_path(document, f"HostConfig.{key}") or "" for key in ("NetworkMode", "PidMode", "IpcMode")
    )
    joined = (mode.removeprefix(_OF_CONTAINER) for mode in modes if mode.startswith(_OF_CONTAINER))
    linked = (
        link.partition(":")[0].removeprefix("/")
        for link in get_value_at_dotted_path(document, "HostConfig.Links") or ()
    )
    return tuple(sorted({*joined, *linked}))


def extract_host_tokens(texts: Iterable[str]) -> set[str]:
    """Return the lower-case tokens in `texts` that could be host names, addresses or ports."""
    return {word for text in texts for word in _WORD.findall(text.lower())}


def list_configured_host_tokens(document: Mapping[str, Any]) -> set[str]:
    """Return the possible host names, addresses and ports in the container's environment values and arguments."""
    values = (entry.partition("=")[2] for entry in get_value_at_dotted_path(document, "Config.Env") or ())
    return extract_host_tokens([*values, *(get_value_at_dotted_path(document, "Config.Cmd") or ())])

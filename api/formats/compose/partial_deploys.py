"""Summarises the compose services that a partial deploy (`--only`) leaves out. Does no I/O.

The deploy still needs to know their mounts and their Traefik settings.
"""

from collections.abc import Mapping
from typing import Any

from api.formats.compose.traefik.service_detection import runs_traefik

_TRAEFIK_KEYS = ("command", "entrypoint", "volumes", "configs", "secrets", "network_mode")


def list_writable_mount_paths(service: Mapping[str, Any]) -> list[str]:
    """Return the container paths of the service's writable mounts."""
    return [each["target"] for each in service.get("volumes") or () if "target" in each and not each.get("read_only")]


def summarise_skipped_services(services: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return each service's image, ports and routing settings, as the value of `ComposeProject.unselected`.

    The result contains no environment variables other than Traefik's.
    """
    outlines = {}
    for name, service in services.items():
        given = {**(service.get("labels") or {}), **((service.get("deploy") or {}).get("labels") or {})}
        labels = {label: value for label, value in given.items() if label.lower().startswith("traefik.")}
        # An image that is not built yet has no name.
        outline: dict[str, Any] = {"image": service.get("image") or "unbuilt", "labels": labels}
        outline |= {key: service[key] for key in ("ports", "expose") if key in service}
        if isinstance(extension := service.get("x-hivemind"), dict) and "routes" in extension:
            outline["x-hivemind"] = {"routes": extension["routes"]}
        environment = service.get("environment") or {}
        words = (*(service.get("entrypoint") or ()), *(service.get("command") or ()), *environment)
        if runs_traefik(outline["image"], words):
            variables = {key: value for key, value in environment.items() if key.upper().startswith("TRAEFIK_")}
            outlines[name] = outline | {key: service[key] for key in _TRAEFIK_KEYS if key in service}
            outlines[name]["environment"] = variables
        elif labels:
            outlines[name] = outline
    return outlines

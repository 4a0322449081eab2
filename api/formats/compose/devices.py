"""Translates `devices`, `gpus` and the device reservations of a compose service. Does no I/O.

Source: the compose specification, "Deploy", `devices`.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.formats.compose.model import ComposeDevice, ComposeService
from consensus.model.devices import ALL, MAX_DEVICES, NVIDIA, is_cdi_name
from consensus.model.sizes_and_durations import is_unsigned_integer

_VENDORS = {"": None, "nvidia": NVIDIA, "amd": "amd.com"}
"""The CDI (Container Device Interface) vendor for each Docker device driver."""
_NVIDIA_CAPABILITIES = frozenset(("nvidia", "compat32", "compute", "display", "graphics", "utility", "video"))
"""NVIDIA-specific capabilities. A container always gets everything in the GPU's CDI file."""


class _DeviceRequest(Struct, frozen=True, forbid_unknown_fields=True):
    driver: str = ""
    count: int | str | None = None
    device_ids: list[str | int] = []
    capabilities: list[str] = []
    options: dict[str, Any] | list[str] = []


def translate_devices(place: str, service: ComposeService, notes: list[DeployNote]) -> dict[str, Any]:
    """Return the app fields `devices`, `gpus` and `gpu_vendor` for the service at `place` in the file."""
    fields: dict[str, Any] = {"devices": list(map(_format_device, service.devices))}
    for where, given in _list_device_requests(place, service):
        request = convert_or_note(given, _DeviceRequest, where, notes)
        if request is None:
            continue
        try:
            _merge_device_request(fields, request)
        except ValueError as error:
            notes.append(DeployNote(where, str(error), refused=True))
    named = [name for name in fields["devices"] if is_cdi_name(name) and not name.endswith(f"={ALL}")]
    if named or isinstance(fields.get("gpus"), int):
        notes.append(DeployNote(place, "each replica gets exclusive devices, unlike under compose; `all` shares them"))
    return fields


def _format_device(device: ComposeDevice) -> str:
    if not is_cdi_name(device.source):
        return f"{device.source}:{device.target or device.source}:{device.permissions}"
    # Parsing the short syntax splits names such as nvidia.com/gpu=0:1 at the colon, so join them again.
    return device.source if device.target in (None, "", device.source) else f"{device.source}:{device.target}"


def _list_device_requests(place: str, service: ComposeService) -> Iterator[tuple[str, Any]]:
    if isinstance(service.gpus, list):
        yield from ((f"{place}.gpus[{i}]", each) for i, each in enumerate(service.gpus))
    else:
        yield f"{place}.gpus", {"count": service.gpus}
    for i, each in enumerate(service.deploy.resources.reservations.devices):
        yield f"{place}.deploy.resources.reservations.devices[{i}]", each


def _merge_device_request(fields: dict[str, Any], request: _DeviceRequest) -> None:
    """Merge a device request into the app's `fields`. Raises ValueError if it is invalid or unsupported."""
    if request.options:
        raise ValueError("`options` are not supported")
    if request.device_ids and request.count not in (None, 0, "0"):
        raise ValueError("expected `count` or `device_ids`, not both")
    ids = list(map(str, request.device_ids))
    if request.driver == "cdi":
        if not ids or not all(map(is_cdi_name, ids)):
            raise ValueError(f"expected `device_ids` such as nvidia.com/gpu=0 with the driver cdi, got {ids}")
        fields["devices"] += ids
        return
    if request.driver not in _VENDORS:
        raise ValueError(f"expected the driver nvidia, amd or cdi, got {request.driver!r}")
    if others := sorted(set(request.capabilities) - {"gpu", "amd", *_NVIDIA_CAPABILITIES}):
        raise ValueError(f"expected the capabilities of a GPU, got {others[0]!r}; `devices` takes any CDI name")
    implied = NVIDIA if _NVIDIA_CAPABILITIES.intersection(request.capabilities) else None
    vendor = _VENDORS[request.driver or "amd" * ("amd" in request.capabilities)] or implied
    if ids:
        fields["devices"] += (f"{vendor or NVIDIA}/gpu={each.strip()}" for text in ids for each in text.split(","))
    elif count := _parse_gpu_count(request.count):
        vendors = {vendor, fields.get("gpu_vendor")} - {None}
        if fields.get("gpus", count) != count or len(vendors) > 1:
            raise ValueError("expected one `count` of one vendor's GPUs for the service")
        fields |= {"gpus": count, "gpu_vendor": next(iter(vendors), None)}


def _parse_gpu_count(count: int | str | None) -> int | str:
    """Parse the `count` of a GPU request. A missing count means all GPUs. Raises ValueError if it is invalid."""
    if count in (None, ALL, -1, "-1"):
        return ALL
    if not is_unsigned_integer(str(count)) or int(str(count)) > MAX_DEVICES:
        raise ValueError(f"expected all or a number of GPUs, got {count!r}")
    return int(str(count))

"""The allocation of GPUs and other devices to replicas, using Container Device Interface (CDI) names.

A node may offer one device under several names, and several devices under one name: NVIDIA's CDI files have ``=0``,
``=GPU-UUID`` and ``=all``. Each name therefore maps to *units*: individual devices, each identified by its first name.
A replica reserves its units exclusively. A request for ``all`` reserves nothing, and shares the devices with all other
replicas.
"""

import re
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

ALL: Final = "all"
NVIDIA = "nvidia.com"
MAX_DEVICES = 1024
"""The maximum number of device names on one node."""
GpuCount = Annotated[int, Meta(ge=1, le=MAX_DEVICES)] | Literal["all"]
Vendor = Annotated[str, Meta(pattern=r"^[a-z]([a-z0-9._-]*[a-z0-9])?\.[a-z]+$", max_length=253)]
Offer = Mapping[str, Sequence[str]]
"""The devices that a node offers: maps each CDI name to the individual devices that the name stands for."""
_NAME = re.compile(r"[A-Za-z][\w.-]{0,252}/[A-Za-z][\w.-]{0,62}=[A-Za-z0-9][\w.:-]{0,252}", re.ASCII)
_PREFERRED = (NVIDIA, "amd.com")
"""The GPU vendors that Docker prefers, in order."""


def is_cdi_name(text: str) -> bool:
    """Return whether `text` has the form ``VENDOR/CLASS=NAME``."""
    return _NAME.fullmatch(text) is not None


class DeviceRequest(Struct, frozen=True, kw_only=True):
    """The devices that one container of a replica requests.

    Attributes:
        container: the container's name; "" for the main container.
        names: the requested CDI device names.
        gpus: the number of GPUs needed in addition to the named devices.
        is_init: whether the container exits before the main container starts, and so can use the same GPUs.
    """

    container: str = ""
    names: tuple[str, ...] = ()
    gpus: int | Literal["all"] = 0
    vendor: str | None = None
    is_init: bool = False


class DeviceAllocation(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The devices allocated to one replica.

    Attributes:
        units: the individual devices reserved exclusively for this replica.
        names: by container, the CDI names to request from the engine; "" is the main container.
    """

    units: tuple[str, ...] = ()
    names: dict[str, tuple[str, ...]] = {}


def choose_devices(needs: Sequence[DeviceRequest], offer: Offer, held: Set[str]) -> DeviceAllocation | None:
    """Allocate a replica's devices on a node, avoiding the units in `held`. Return None if any is unavailable."""
    named = [name for need in needs for name in need.names]
    own = {unit for name in named if not name.endswith(f"={ALL}") for unit in offer.get(name, ())}
    if any(name not in offer for name in named) or not own.isdisjoint(held):
        return None
    names = {}
    for need in sorted(needs, key=lambda need: need.is_init):
        gpus = _choose_gpus(need, offer, held if need.is_init else held | own, preferred=own)
        if gpus is None:
            return None
        if need.gpus != ALL:
            own.update(gpus)
        names[need.container] = tuple(dict.fromkeys((*need.names, *gpus)))
    return DeviceAllocation(units=tuple(sorted(own)), names=names)


def _choose_gpus(need: DeviceRequest, offer: Offer, taken: Set[str], *, preferred: Set[str]) -> list[str] | None:
    """Choose the GPUs for `need`, all from one vendor. Return None if no vendor has enough available."""
    if not need.gpus:
        return []
    units = list_individual_devices(offer)
    vendors = sorted({unit.partition("/")[0] for unit in units}) if need.vendor is None else [need.vendor]
    for vendor in sorted(vendors, key=lambda each: (*_PREFERRED, each).index(each)):
        gpus = [unit for unit in units if unit.startswith(f"{vendor}/gpu=")]
        if need.gpus == ALL:
            if gpus:
                return [name] if (name := f"{vendor}/gpu={ALL}") in offer else gpus
        elif len(free := [unit for unit in gpus if unit not in taken]) >= need.gpus:
            return sorted(free, key=lambda unit: unit not in preferred)[: need.gpus]
    return None


def list_individual_devices(offer: Offer) -> list[str]:
    """Return the individual devices in natural order, with ``=2`` before ``=10``."""
    return sorted({unit for units in offer.values() for unit in units}, key=lambda unit: (len(unit), unit))


def describe_device_needs(needs: Iterable[DeviceRequest]) -> str:
    """Describe the requested devices for a message: ``2 GPUs of nvidia.com and example.com/fpga=0``."""
    words: list[str] = []
    for need in needs:
        if need.gpus:
            count = "a GPU" if need.gpus in (1, ALL) else f"{need.gpus} GPUs"
            words.append(count if need.vendor is None else f"{count} of {need.vendor}")
        words += need.names
    return " and ".join(words)

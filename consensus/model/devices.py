"""GPUs and other devices with names of the Container Device Interface (CDI), and which replica gets which.

A node may offer one device under several names, and several devices under one: NVIDIA's files have ``=0``,
``=GPU-UUID`` and ``=all``. So each name stands for *units*: the single devices, each by its first name. A replica holds
its units alone. ``all`` holds none, and shares the devices with everybody.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

ALL: Final = "all"
NVIDIA = "nvidia.com"
MOST_DEVICES = 1024
"""Names on one node."""
GpuCount = Annotated[int, Meta(ge=1, le=MOST_DEVICES)] | Literal["all"]
Vendor = Annotated[str, Meta(pattern=r"^[a-z]([a-z0-9._-]*[a-z0-9])?\.[a-z]+$", max_length=253)]
Offer = Mapping[str, Sequence[str]]
"""The devices of a node: the units that each name stands for."""
_NAME = re.compile(r"[A-Za-z][\w.-]{0,252}/[A-Za-z][\w.-]{0,62}=[A-Za-z0-9][\w.:-]{0,252}", re.ASCII)
_PREFERRED = (NVIDIA, "amd.com")
"""The vendors that Docker chooses first."""


def is_cdi_name(text: str) -> bool:
    """Return whether `text` has the form ``VENDOR/CLASS=NAME``."""
    return _NAME.fullmatch(text) is not None


class DeviceNeed(Struct, frozen=True, kw_only=True):
    """The devices that one container of a replica asks for.

    Attributes:
        container: its name; "" for the main one.
        names: of CDI.
        gpus: how many GPUs it needs beside these.
        is_init: whether it ends before the main container starts, and so can use the same GPUs.
    """

    container: str = ""
    names: tuple[str, ...] = ()
    gpus: int | Literal["all"] = 0
    vendor: str | None = None
    is_init: bool = False


class Holding(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The devices of one replica.

    Attributes:
        units: those that no other replica gets.
        names: what the engine is asked for, by container; "" is the main one.
    """

    units: tuple[str, ...] = ()
    names: dict[str, tuple[str, ...]] = {}


def choose_devices(needs: Sequence[DeviceNeed], offer: Offer, held: Set[str]) -> Holding | None:
    """Choose the devices of a replica on a node whose units `held` are in use; None if it lacks any."""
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
    return Holding(units=tuple(sorted(own)), names=names)


def _choose_gpus(need: DeviceNeed, offer: Offer, taken: Set[str], *, preferred: Set[str]) -> list[str] | None:
    """Choose GPUs of one vendor."""
    if not need.gpus:
        return []
    units = list_units(offer)
    vendors = sorted({unit.partition("/")[0] for unit in units}) if need.vendor is None else [need.vendor]
    for vendor in sorted(vendors, key=lambda each: (*_PREFERRED, each).index(each)):
        gpus = [unit for unit in units if unit.startswith(f"{vendor}/gpu=")]
        if need.gpus == ALL:
            if gpus:
                return [name] if (name := f"{vendor}/gpu={ALL}") in offer else gpus
        elif len(free := [unit for unit in gpus if unit not in taken]) >= need.gpus:
            return sorted(free, key=lambda unit: unit not in preferred)[: need.gpus]
    return None


def list_units(offer: Offer) -> list[str]:
    """Return the single devices, with ``=2`` before ``=10``."""
    return sorted({unit for units in offer.values() for unit in units}, key=lambda unit: (len(unit), unit))


def describe_needs(needs: Iterable[DeviceNeed]) -> str:
    """Return the needs in words for messages: ``2 GPUs of nvidia.com and example.com/fpga=0``."""
    words: list[str] = []
    for need in needs:
        if need.gpus:
            count = "a GPU" if need.gpus in (1, ALL) else f"{need.gpus} GPUs"
            words.append(count if need.vendor is None else f"{count} of {need.vendor}")
        words += need.names
    return " and ".join(words)

"""The metadata that a daemon publishes about itself through gossip: its member's `meta`, at most 512 bytes."""

import enum

import msgspec
from msgspec import Struct


class DaemonIntent(enum.StrEnum):
    """What the daemon is about to do. The tasks of a restarting daemon stay on its node for a while."""

    NONE = ""
    RESTARTING = "restarting"


class GossipMeta(Struct, frozen=True, kw_only=True, omit_defaults=True, rename={"boot_id": "b", "intent": "i"}):
    """A daemon's gossip metadata. `boot_id` identifies one run of the daemon."""

    boot_id: str
    intent: DaemonIntent = DaemonIntent.NONE
    api_port: int = 0
    version: str = ""


def pack(meta: GossipMeta) -> bytes:
    return msgspec.msgpack.encode(meta)


def unpack(data: bytes) -> GossipMeta | None:
    """Decode gossip metadata. Return None if the member's version sends a format that this one cannot read."""
    try:
        return msgspec.msgpack.decode(data, type=GossipMeta)
    except msgspec.DecodeError:
        return None

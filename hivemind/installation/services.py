"""What the node that upgrades a cluster asks of the others. All calls raise GatewayError.

The two ends of these calls run different versions by their nature, so fields are only ever added, with defaults.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from runtime.peers.nodes import NOTHING, Service
from runtime.peers.pieces import declare_download
from runtime.peers.responses import GATEWAY_ERRORS


class Method(StrEnum):
    """How a node's program was installed. `SCRIPT` is `./scripts/install` or `/install`; `OTHER` may be pip."""

    SCRIPT = "script"
    DEB = "deb"
    UV = "uv"
    CONTAINER = "container"
    CLONE = "clone"
    OTHER = "other"


class SwapState(StrEnum):
    """A swap goes from `TRYING` either to `CONFIRMED`, or through `ROLLING_BACK` to `ROLLED_BACK`."""

    TRYING = "trying"
    CONFIRMED = "confirmed"
    ROLLING_BACK = "rolling_back"
    ROLLED_BACK = "rolled_back"

    @property
    def is_final(self) -> bool:
        return self in (SwapState.CONFIRMED, SwapState.ROLLED_BACK)


class Swap(Struct, frozen=True, kw_only=True):
    """The replacement of one machine's program by another.

    Attributes:
        digest: of the new program.
        began_at_s: in Unix seconds by that machine's clock. It tells two attempts with one program apart.
        reason: why the machine went back to the previous program.
        log: the last lines of the new program, if the machine went back.
    """

    state: SwapState
    digest: str
    began_at_s: float
    reason: str = ""
    log: tuple[str, ...] = ()


class Installation(Struct, frozen=True, kw_only=True):
    """The program that a node's daemon runs.

    Attributes:
        digest: SHA-256 of Hivemind's own files and version, in hex. It does not depend on the method or the machine.
        feature_level: the highest that the program knows. The node's facts have the previous program's until a swap is
            confirmed, so that the cluster's level does not rise while the node may still go back.
        obstacle: why the node would refuse `BEGIN_SWAP`, apart from a swap that is under way; "" if it would not.
        swap: the machine's last one, also if the install script began it.
        installed_at_s: when the program's files were put on the machine, in Unix seconds by its clock.
    """

    method: Method
    version: str
    digest: str
    feature_level: int
    obstacle: str = ""
    swap: Swap | None = None
    installed_at_s: float | None = None


class SwapRequest(Struct, frozen=True, kw_only=True):
    """Asks a node to run the program of the node `source`, which must have `digest`."""

    source: str
    digest: str


LONGEST_SWAP_S = 420.0
"""From the answer to `BEGIN_SWAP` until the node runs one of the two programs for good, if its machine stays up."""

INSTALLATION = Service("installation.describe", NOTHING, Installation, 30.0)
BEGIN_SWAP = Service("installation.begin_swap", SwapRequest, Swap, 600.0)
"""Answers when the node has fetched and checked the program, and its watcher is about to restart the daemon. After an
error other than NodeUnreachable, the node runs on as before. A repeated request gets the swap that is under way.
`INSTALLATION` shows the outcome."""
FETCH_PROGRAM = declare_download("installation.fetch_program", NOTHING, GATEWAY_ERRORS)
"""The archive of `hivemind.installation.program`."""

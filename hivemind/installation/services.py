"""The peer services for cluster upgrades, which the coordinating node calls on the other nodes.

A "swap" is the replacement of one machine's installed version of Hivemind. All calls may raise GatewayError. The two
ends of a call run different versions by design, so fields may only be added, and need defaults.
"""

import re
from enum import StrEnum

from msgspec import Struct

from runtime.peers.chunks import declare_download
from runtime.peers.responses import GATEWAY_ERRORS
from runtime.peers.rpc import NOTHING, Service


class Method(StrEnum):
    """How Hivemind was installed on a node.

    `SCRIPT` means `./scripts/install` or `/install`; `OTHER` includes pip.
    """

    SCRIPT = "script"
    DEB = "deb"
    UV = "uv"
    CONTAINER = "container"
    CLONE = "clone"
    OTHER = "other"


class SwapState(StrEnum):
    """The state of a swap: from `TRYING` either to `CONFIRMED`, or through `ROLLING_BACK` to `ROLLED_BACK`."""

    TRYING = "trying"
    CONFIRMED = "confirmed"
    ROLLING_BACK = "rolling_back"
    ROLLED_BACK = "rolled_back"

    @property
    def is_final(self) -> bool:
        return self in (SwapState.CONFIRMED, SwapState.ROLLED_BACK)


class Swap(Struct, frozen=True, kw_only=True):
    """The status of a swap, which replaces one machine's installed version of Hivemind.

    Attributes:
        digest: the digest of the new version.
        began_at_s: the start, in Unix seconds by that machine's clock. It distinguishes two attempts at the same
            version.
        reason: why the machine rolled back, if it did.
        log: the new version's last log lines, if the machine rolled back.
    """

    state: SwapState
    digest: str
    began_at_s: float
    reason: str = ""
    log: tuple[str, ...] = ()


class Installation(Struct, frozen=True, kw_only=True):
    """The version of Hivemind that a node's daemon runs, and whether it can be upgraded.

    Attributes:
        digest: the hex SHA-256 of Hivemind's own files and version. It is independent of the machine and the
            installation method.
        feature_level: the highest feature level that this version supports. Until an upgrade of the node is confirmed,
            it keeps reporting the previous version's level to the cluster. That stops the cluster's level from rising
            while the node may still roll back.
        obstacle: why the node would reject `BEGIN_SWAP`, not counting a swap in progress, or "" if it would accept.
        swap: the machine's most recent swap, even if the install script started it.
        installed_at_s: when the files were installed, in Unix seconds by the machine's clock.
    """

    method: Method
    version: str
    digest: str
    feature_level: int
    obstacle: str = ""
    swap: Swap | None = None
    installed_at_s: float | None = None

    @property
    def release(self) -> tuple[int, ...]:
        """The numbers at the start of `version`, such as (0, 10, 0) for "0.10.0.dev1"."""
        numbers = re.match(r"\d+(\.\d+)*", self.version)
        return tuple(map(int, numbers[0].split("."))) if numbers else ()

    @property
    def can_unpack_this_version(self) -> bool:
        """Whether the node's daemon can unpack the archive of this version, which needs Python 3.15.

        Daemons before 0.10.0 unpack an archive for the Python that they run on, and do not report its version.
        """
        return self.release >= (0, 10)


class SwapRequest(Struct, frozen=True, kw_only=True):
    """A request for a node to install the version that the node `source` runs, which must have `digest`."""

    source: str
    digest: str


MAX_SWAP_DURATION_S = 420.0
"""The maximum time from the `BEGIN_SWAP` response until the swap ends, if the machine stays up."""

INSTALLATION = Service("installation.describe", NOTHING, Installation, 30.0)
BEGIN_SWAP = Service("installation.begin_swap", SwapRequest, Swap, 600.0)
"""The service that starts a swap.

It responds once the node has downloaded and verified the new version, and its watcher is about to restart the daemon.
After any error other than NodeUnreachable, the node keeps running unchanged. A repeated request returns the swap in
progress. Poll `INSTALLATION` for the outcome.
"""
FETCH_PROGRAM = declare_download("installation.fetch_program", NOTHING, GATEWAY_ERRORS)
"""The service that streams a node's own version, as packed by `hivemind.installation.program`."""

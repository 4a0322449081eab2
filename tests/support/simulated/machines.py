"""Installed machines for a simulated cluster. A swap restarts the node's daemon, but replaces no file."""

import time
from collections import defaultdict
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from api.interfaces.upgrade import START_UPGRADE
from consensus.log.feature_levels import LEVEL
from hivemind.installation.services import BEGIN_SWAP, INSTALLATION, Installation, Method, Swap, SwapRequest, SwapState
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc, Service
from tests.support.simulated.cluster import current_node

OLD, NEW = "0" * 64, "1" * 64
TRIAL_S = 4.0


class Machine:
    """Attributes:
    outcome: of its swaps: "confirmed", "rolled back", "refused", "ignored" or "gone".
    down_s: how long a swap keeps its daemon down.
    is_released: whether its next daemon has a version without the services.
    """

    def __init__(self, swaps: list[tuple[str, str]]) -> None:
        self.installed = Installation(method=Method.SCRIPT, version="0.10.0", digest=OLD, feature_level=LEVEL)
        self.outcome = "confirmed"
        self.down_s = 2.0
        self.is_released = False
        self._swaps = swaps

    def change(self, **fields: Any) -> None:
        self.installed = replace(self.installed, **fields)

    def install(self, digest: str) -> None:
        """As the install script does."""
        self.change(digest=digest, swap=Swap(state=SwapState.CONFIRMED, digest=digest, began_at_s=time.time()))

    async def describe(self, _: None) -> Installation:
        return self.installed

    async def begin(self, request: SwapRequest) -> Swap:
        if self.outcome == "refused":
            raise GatewayError("the new version cannot be installed: no space left")
        swap = Swap(state=SwapState.TRYING, digest=request.digest, began_at_s=time.time())
        if self.outcome != "ignored":
            self.change(swap=swap)
            current_node.get().loop.nursery.start_soon(self._watch, swap)
        return swap

    async def _watch(self, swap: Swap) -> None:
        node = current_node.get()
        self._swaps.append(("begin", node.name))
        await trio.sleep(0.5)
        await node.stop_in_loop()
        if self.outcome == "gone":
            return
        await trio.sleep(self.down_s)
        if self.outcome == "confirmed":
            self.change(digest=swap.digest)
            node.start_in_loop()
            await trio.sleep(TRIAL_S)
            self.change(swap=replace(swap, state=SwapState.CONFIRMED))
        else:
            reason, log = "the new daemon exited", ("ImportError: \x1b[2Jlasers",)
            self.change(swap=replace(swap, state=SwapState.ROLLED_BACK, reason=reason, log=log))
            node.start_in_loop()
        self._swaps.append(("end", node.name))


class Machines:
    """The machines of all daemons that start from now on, by node number. `swaps` lists each begin and end."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.swaps: list[tuple[str, str]] = []
        self._by_number: dict[int, Machine] = defaultdict(lambda: Machine(self.swaps))
        serve = NodeRpc.serve

        def serve_simulated(nodes: NodeRpc, service: Service[Any, Any], handler: Any) -> None:
            machine = self[current_node.get().number]
            if machine.is_released and service.name.startswith(("upgrade.", "installation.")):
                return
            if service is START_UPGRADE:
                serve(nodes, INSTALLATION, machine.describe)
                serve(nodes, BEGIN_SWAP, machine.begin)
            if service is not INSTALLATION and service is not BEGIN_SWAP:
                serve(nodes, service, handler)

        patch.setattr(NodeRpc, "serve", serve_simulated)

    def __getitem__(self, number: int) -> Machine:
        return self._by_number[number]

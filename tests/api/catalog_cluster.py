"""A cluster in this process on which templates are planned."""

from typing import Any

from msgspec.structs import replace

from consensus.commands import StartNode
from consensus.model.overlay_network import OverlayMode
from tests.api.copied_volumes import CopyWorld


async def start_world(nodes: int = 3, **settings: Any) -> CopyWorld:
    """Return an empty cluster whose nodes have Docker, the overlay and storage pools."""
    world = await CopyWorld(**settings).start(nodes)
    for node in world.fsm.state.nodes.values():
        facts = replace(node.facts, overlay=OverlayMode.VXLAN, overlay_reason="")
        await world.do(StartNode(node_id=node.id, boot_id="b2", facts=facts))
    return world

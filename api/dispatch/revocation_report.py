"""Reports the nodes that have not confirmed a revocation.

A node without a leader still serves reads and `exec` from its last state, so that it can be repaired. It therefore
accepts revoked credentials until it reconnects.
"""

from contextlib import suppress

import trio

from api.interfaces.applied_index import CONFIRM_APPLIED
from consensus import commands
from consensus.commands import AnyCommand
from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc

REVOKING_COMMANDS = (
    *(commands.UpdateUser, commands.DeleteUser, commands.DeleteApiKey, commands.RevokeToken, commands.RotateTokenKey),
    *(commands.UpdateRole, commands.DeleteRole, commands.UpdateGroup, commands.DeleteGroup),
    *(commands.ConfirmSecondFactor, commands.ReplaceRecoveryCodes, commands.RemoveSecondFactor),
    *(commands.UpdateLoginProvider, commands.DeleteLoginProvider),
    *(commands.SetMember, commands.AssignNamespace, commands.UpdateTenant, commands.SuspendTenant),
    *(commands.DeleteTenant, commands.DeleteJoinToken, commands.RotateJoinSecret),
)


def may_revoke_access(command: AnyCommand) -> bool:
    """Return whether `command` may invalidate credentials or reduce permissions."""
    match command:
        case commands.Batch():
            return any(map(may_revoke_access, command.commands))
        case commands.SetSetting():
            return command.key.startswith("auth.")
        case commands.ChangeSettings():
            return any(key.startswith("auth.") for key in command.values)
    return isinstance(command, REVOKING_COMMANDS)


async def warn_of_unconfirmed_nodes(replica: StateMachine, nodes: NodeRpc, *, may_see_nodes: bool) -> list[str]:
    """Ask all nodes whether they have applied this node's state, and return a warning if any does not confirm it."""
    state, index = replica.state, replica.index
    others = [node for node in state.nodes.values() if node.id != nodes.node_id and node.status is not NodeStatus.LEFT]
    confirmed: set[str] = set()

    async def confirm(node_id: str) -> None:
        # A node that fails is reported below.
        with suppress(GatewayError):
            if await nodes.call(node_id, CONFIRM_APPLIED, index):
                confirmed.add(node_id)

    # The call's own timeout does not cover all attempts to reach a node.
    with trio.move_on_after(CONFIRM_APPLIED.timeout_s):
        async with trio.open_nursery() as nursery:
            for node in others:
                if node.status is not NodeStatus.LOST:
                    nursery.start_soon(confirm, node.id)
    missing = sorted(node.id for node in others if node.id not in confirmed)
    if not missing:
        return []
    subject = "1 node has" if len(missing) == 1 else f"{len(missing)} nodes have"
    return [
        f"{subject} not confirmed this change{': ' + ', '.join(missing) if may_see_nodes else ''}. A node that is cut"
        " off accepts the previous credentials and permissions, also for `exec`, until it reconnects or its daemon is"
        " stopped"
    ]

"""Warns that a change of access does not reach the nodes that are cut off."""

from __future__ import annotations

from consensus import commands
from consensus.commands import AnyCommand
from consensus.model.node import NodeStatus
from consensus.store.state import State

_MAY_REVOKE_ACCESS = (
    commands.DeleteApiKey,
    commands.UpdateUser,
    commands.DeleteUser,
    commands.UpdateRole,
    commands.DeleteRole,
    commands.UpdateGroup,
    commands.DeleteGroup,
    commands.SetMember,
    commands.DeleteTenant,
)


def list_revocation_warnings(state: State, command: AnyCommand) -> list[str]:
    """Return a warning if `command` may revoke access while a node is lost.

    A node without a leader still serves reads and `exec` from its last state, so that it can be repaired.
    """
    if not isinstance(command, _MAY_REVOKE_ACCESS):
        return []
    lost = sum(node.status is NodeStatus.LOST for node in state.nodes.values())
    if not lost:
        return []
    # The nodes are not named, because the user may lack the permission to see them.
    return [
        f"this change has not reached {lost} lost node{'s' * (lost > 1)}. A node that is only cut off accepts the"
        " previous credentials and permissions, also for `exec`, until it reconnects or its daemon is stopped"
    ]

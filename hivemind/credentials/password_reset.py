"""Reset the password of an admin who has lost their password or their two-factor device.

This requires read access to a member's data directory. The CLI uses that member's identity to connect to its daemon,
which proposes the change to the cluster.
"""

import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from consensus.apply.user import plan_password_change
from consensus.commands import Batch, RemoveSecondFactor
from consensus.log.errors import ConsensusError, Unavailable
from consensus.model.request_origin import Origin
from consensus.model.user import Role
from consensus.outcomes import Refusal
from consensus.queries.security.two_factor import find_second_factor
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.local_daemon_calls import call_own_daemon
from runtime.peers.errors import PeerRefusal

SERVICE = "user.reset_password"
_PASSWORD_BYTES = 15


class _PasswordResetRequest(Struct, frozen=True):
    username: str
    password: str


class PasswordResetHandler:
    """The daemon's handler for the password reset peer service, `SERVICE`.

    `catch_up` waits until this node's state has caught up with the leader's. It raises Unavailable.
    `warn_of_unconfirmed_nodes` returns warnings about the nodes that may still accept the old password.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: UserCommandProposer,
        *,
        hash_password: Callable[[str], Awaitable[str]],
        catch_up: Callable[[], Awaitable[None]],
        warn_of_unconfirmed_nodes: Callable[[], Awaitable[list[str]]],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._hash_password = hash_password
        self._catch_up = catch_up
        self._warn_of_unconfirmed_nodes = warn_of_unconfirmed_nodes

    async def serve(self, peer: str, body: Any) -> dict[str, list[str]]:
        """Set the user's password and remove their two-factor authentication.

        Raises PeerRefusal with the code ``invalid``, ``not_found``, ``conflict`` or ``unavailable``.
        """
        try:
            asked = msgspec.convert(body, _PasswordResetRequest)
        except msgspec.ValidationError as error:
            raise PeerRefusal("invalid", str(error)) from error
        with suppress(Unavailable):
            await self._catch_up()
        user = self._fsm.state.find_user(asked.username)
        if user is None:
            users = self._fsm.state.users.values()
            admins = ", ".join(sorted(user.username for user in users if user.role == Role.ADMIN))
            raise PeerRefusal("not_found", f"there is no user {asked.username!r}; the admins are: {admins}")
        password_hash = await self._hash_password(asked.password)
        command = plan_password_change(self._fsm.state, user.id, password_hash)
        if find_second_factor(self._fsm.state, user.id) is not None:
            command = Batch(commands=[command, RemoveSecondFactor(user.id)])
        target = f"/users/{user.id}/password"
        origin = Origin(user_id=user.id, address=peer, action="admin reset-password", target=target)
        try:
            committed = await self._proposer.propose(command, origin=origin)
        except ConsensusError as error:
            raise PeerRefusal("unavailable", str(error)) from error
        if isinstance(committed.outcome, Refusal):
            raise PeerRefusal("conflict", committed.outcome.message)
        return {"warnings": await self._warn_of_unconfirmed_nodes()}


async def reset(data_dir: Path, username: str) -> tuple[str, list[str]]:
    """Give the user a new random password, and return it with any warnings. Their tokens, API keys and 2FA are removed.

    Raises:
        PeerUnreachable: the daemon of `data_dir` does not respond.
        PeerRefusal: there is no such user, or no leader.
        IdentityMissing, IdentityBroken: `data_dir` does not belong to a member, or cannot be read.
    """
    password = secrets.token_urlsafe(_PASSWORD_BYTES)
    response = await call_own_daemon(data_dir, SERVICE, msgspec.to_builtins(_PasswordResetRequest(username, password)))
    # A daemon of an earlier version sends no warnings.
    return password, response.get("warnings", [])

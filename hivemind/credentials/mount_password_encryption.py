"""Encrypt the plain-text passwords that versions before feature level 4 stored in volume mount options."""

from collections.abc import Callable

import structlog
import trio

from consensus.commands import SealMountOptions
from consensus.log.errors import ConsensusError
from consensus.log.feature_levels import COMMANDS_SINCE
from consensus.outcomes import Refusal
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes

log = structlog.get_logger()

POLL_INTERVAL_S = 10.0


class MountPasswordSealer:
    """A background task on the leader that encrypts the remaining plain-text mount passwords.

    `leads` returns whether this node is the leader, and `seal` encrypts with the member key. The task keeps polling,
    because the cluster reaches the required feature level only after its last node is upgraded.
    """

    def __init__(
        self, fsm: StateMachine, proposer: Proposer, *, leads: Callable[[], bool], seal: Callable[[bytes], bytes]
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._leads = leads
        self._seal = seal

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            if self._leads() and self._fsm.state.feature_level >= COMMANDS_SINCE[SealMountOptions]:
                try:
                    await self._encrypt_plain_passwords()
                except ConsensusError as error:
                    log.info("mount_passwords_not_sealed", reason=str(error))
            await trio.sleep(POLL_INTERVAL_S)

    async def _encrypt_plain_passwords(self) -> None:
        state = self._fsm.state
        for volume in map(state.volumes.__getitem__, state.find(secondary_indexes.UNSEALED_VOLUMES, True)):
            if volume.mount_options is None or not volume.has_password_to_encrypt:
                continue
            command = SealMountOptions(volume.name, volume.created_at_s, self._seal(volume.mount_options.encode()))
            outcome = (await self._proposer.propose(command)).outcome
            if isinstance(outcome, Refusal):
                log.info("mount_passwords_not_sealed", volume=volume.name, reason=outcome.message)
            else:
                log.info("mount_passwords_sealed", volume=volume.name)

"""Audit records for requests that propose no command, such as logins, denials and uses of API keys.

A command's log entry writes its own audit record (consensus/apply/request_checks.py). The records here are buffered,
and proposed in batches.
"""

import structlog
import trio

from api.auth.identity import Identity
from api.deps import Deps
from consensus.commands import RecordAccess
from consensus.log.errors import ConsensusError
from consensus.log.feature_levels import BOUND_CREDENTIALS
from consensus.model.audit import AuditNote
from consensus.outcomes import Refusal

log = structlog.get_logger()

MAX_WAITING = 2000
MAX_BATCH = 200
FLUSH_DELAY_S = 1.0
KEY_USE_PRECISION_S = 60.0
_MAX_TEXT = 200


class AuditJournal:
    """Buffers audit records until `run` proposes them.

    Once `MAX_WAITING` records are buffered, new ones are written only to the node's own log.
    """

    def __init__(self, deps: Deps) -> None:
        self._deps = deps
        self._notes: list[AuditNote] = []
        self._key_uses: dict[str, float] = {}
        self._news = trio.Event()

    def add_record(
        self,
        *,
        user_id: str,
        address: str,
        action: str,
        target: str,
        outcome: str,
        message: str = "",
        key_id: str = "",
        login: str = "",
        session_id: str = "",
    ) -> None:
        """Add an audit record. The arguments are the fields of `AuditNote`."""
        state = self._deps.replica.state
        if state.feature_level < BOUND_CREDENTIALS:
            key_id = login = session_id = ""
        key = state.api_keys.get(key_id)
        note = AuditNote(
            time_s=self._deps.now_s(),
            user_id=user_id[:_MAX_TEXT],
            address=address,
            action=action,
            target=target[:_MAX_TEXT],
            outcome=outcome,
            message=message[:_MAX_TEXT],
            key_id=key_id,
            key_name="" if key is None else key.name,
            login=login,
            session_id=session_id,
        )
        if len(self._notes) >= MAX_WAITING:
            log.warning("audit_note_dropped", user_id=note.user_id, address=address, action=action, outcome=outcome)
            return
        self._notes.append(note)
        self._news.set()

    def record_request(
        self, identity: Identity, *, address: str, action: str, target: str, outcome: str, message: str
    ) -> None:
        """Add an audit record for an authenticated request, including its API key or login."""
        self.add_record(
            user_id=identity.user_id,
            address=address,
            action=action,
            target=target,
            outcome=outcome,
            message=message,
            key_id=identity.key_id or "",
            login=identity.login,
            session_id=identity.session_id,
        )

    def record_key_use(self, key_id: str) -> None:
        key, now_s = self._deps.replica.state.api_keys.get(key_id), self._deps.now_s()
        if key is None or now_s - max(key.last_used_s or 0, self._key_uses.get(key_id, 0)) < KEY_USE_PRECISION_S:
            return
        self._key_uses[key_id] = now_s
        self._news.set()

    async def run(self) -> None:
        while True:
            await self._news.wait()
            await trio.sleep(FLUSH_DELAY_S)
            await self.flush()

    async def flush(self) -> None:
        """Propose the buffered records. If the cluster cannot commit them now, they are kept for the next call."""
        batch = MAX_BATCH
        while self._notes or self._key_uses:
            notes, uses = self._notes[:batch], dict(self._key_uses)
            try:
                committed = await self._deps.proposer.propose(RecordAccess(notes=notes, key_uses=uses))
            except ConsensusError as error:
                log.info("audit_notes_wait", notes=len(self._notes), error=str(error))
                return
            if isinstance(committed.outcome, Refusal):
                # Continue one record at a time, so that only the record that cannot be stored is dropped.
                if len(notes) > 1:
                    batch = 1
                    continue
                self._deps.contain("a note of the audit log", ValueError(committed.outcome.message))
            del self._notes[: len(notes)]
            self._key_uses = {key: used_s for key, used_s in self._key_uses.items() if uses.get(key) != used_s}
        self._news = trio.Event()

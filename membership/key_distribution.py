"""Online rotation and listing of the gossip encryption keys on all members, like `serf keys`.

A rotation takes three cluster-wide rounds: install the new key, use it, and remove the old key. If any member fails in
a round, the next round must wait; see `KeyReport.complete`. A round that would isolate a member is never started: a key
is used only once all members have it, and removed only once no member uses it. Requests travel over streams, which have
their own encryption, so they also reach members with an outdated keyring.
"""

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import msgspec
import trio

from membership.codec import decode_exchange, encode_exchange
from membership.errors import ExchangeRefused, KeyringError
from membership.former_names import accept_former
from membership.keyring import Keyring
from membership.messages import ExchangeBody, KeyAnswer, KeyOperation, KeyRequest, PushPull, Refusal
from membership.transport import StreamExchange

KEYS_EXCHANGE = "keys"
ASKED_AT_ONCE = 32
FINGERPRINT_BYTES = 8

type SaveKeyring = Callable[[Keyring], Awaitable[None]]


def fingerprint(key: bytes) -> str:
    """Return a non-secret identifier of a key: 16 hexadecimal digits."""
    return _key_fingerprint_bytes(key).hex()


def _key_fingerprint_bytes(key: bytes) -> bytes:
    return hashlib.blake2b(key, digest_size=FINGERPRINT_BYTES, person=b"hivemind-keyring").digest()


class KeyReport(msgspec.Struct, frozen=True):
    """The per-member results of one cluster-wide key operation."""

    rings: Mapping[str, tuple[str, ...]]
    """The key fingerprints of each member that succeeded, with the active key first."""
    failed: Mapping[str, str]
    """The failure reason, by member name."""
    begun: bool = True
    """False if the operation was not started because a member was not ready. No keyring changed then."""

    @property
    def complete(self) -> bool:
        """Whether all members succeeded, so that the next round may begin."""
        return not self.failed


class KeyDistribution:
    """Sends key operations to other members and serves theirs.

    `save` is called with the keyring after each change, before the change is reported.
    """

    def __init__(self, own_name: str, keyring: Keyring, exchange: StreamExchange, save: SaveKeyring | None) -> None:
        self._own_name = own_name
        self._keyring = keyring
        self._exchange = exchange
        self._save = save

    @accept_former(told="state")
    def sign(self, state: PushPull) -> PushPull:
        """Return `state` with the fingerprint and generation of this member's active key added."""
        return msgspec.structs.replace(
            state, key_fingerprint=_key_fingerprint_bytes(self._keyring.used), key_generation=self._keyring.generation
        )

    @accept_former(told="state")
    def is_behind(self, state: PushPull) -> bool:
        """Return whether the sender of `state` uses a key from a later rotation than this member."""
        return self._uses_other_key(state) and state.key_generation > self._keyring.generation

    @accept_former(told="state")
    def differs(self, state: PushPull) -> bool:
        """Return whether the sender of `state` uses a different key that is not known to be older."""
        return self._uses_other_key(state) and state.key_generation >= self._keyring.generation

    is_apart = differs
    """Backward-compatible alias from version 0.2.0."""

    def _uses_other_key(self, state: PushPull) -> bool:
        return state.key_fingerprint not in (b"", _key_fingerprint_bytes(self._keyring.used))

    async def serve(self, request: KeyRequest) -> ExchangeBody:
        """Execute another member's key request. Respond with a `Refusal` if the keyring rejects it."""
        try:
            await self._apply_key_request(request)
        except KeyringError as error:
            return Refusal(str(error))
        if request.operation is KeyOperation.FETCH:
            return KeyAnswer(self._keyring.keys, self._keyring.generation)
        return KeyAnswer(tuple(_key_fingerprint_bytes(key) for key in self._keyring.keys))

    async def change(
        self, operation: KeyOperation, key: bytes, *, members: Sequence[str], timeout_s: float
    ) -> KeyReport:
        """Run a key operation on all `members`. USE and REMOVE start only if every member is ready."""
        if operation in (KeyOperation.USE, KeyOperation.REMOVE):
            before = await self._send_key_request_to_all(KeyOperation.LIST, b"", members=members, timeout_s=timeout_s)
            unready = {
                name: why
                for name, ring in before.rings.items()
                if (why := _key_operation_blocker(operation, key, ring))
            }
            if before.failed or unready:
                return KeyReport({}, dict(sorted({**before.failed, **unready}.items())), begun=False)
        return await self._send_key_request_to_all(operation, key, members=members, timeout_s=timeout_s)

    async def _send_key_request_to_all(
        self, operation: KeyOperation, key: bytes, *, members: Iterable[str], timeout_s: float
    ) -> KeyReport:
        rings: dict[str, tuple[str, ...]] = {}
        failed: dict[str, str] = {}
        limit = trio.CapacityLimiter(ASKED_AT_ONCE)
        request = KeyRequest(operation, key, self._keyring.generation + 1 if operation is KeyOperation.USE else 0)

        async def ask(name: str) -> None:
            async with limit:
                try:
                    answer = await (
                        self.serve(request) if name == self._own_name else self._send_request(name, request, timeout_s)
                    )
                    rings[name] = tuple(print_.hex() for print_ in _expect_key_response(answer).keys)
                except Exception as error:
                    # Any error of a stream to one member goes into the report.
                    failed[name] = str(error) or type(error).__name__

        async with trio.open_nursery() as nursery:
            for name in members:
                nursery.start_soon(ask, name)
        return KeyReport(dict(sorted(rings.items())), dict(sorted(failed.items())))

    async def catch_up(self, peer: str, *, timeout_s: float) -> None:
        """Replace the local keyring with a peer's if its active key differs, unless the local keyring is newer.

        Raises `KeyringError`, and any stream error.
        """
        answer = _expect_key_response(await self._send_request(peer, KeyRequest(KeyOperation.FETCH, b""), timeout_s))
        if answer.keys and answer.keys[0] != self._keyring.used and answer.generation >= self._keyring.generation:
            self._keyring.replace(answer.keys, answer.generation)
            await self._save_keyring()

    async def _send_request(self, name: str, request: KeyRequest, timeout_s: float) -> ExchangeBody:
        payload = await self._exchange.exchange(name, KEYS_EXCHANGE, encode_exchange(request), timeout_s=timeout_s)
        return decode_exchange(payload)

    async def _apply_key_request(self, request: KeyRequest) -> None:
        match request.operation:
            case KeyOperation.INSTALL:
                self._keyring.install(request.key)
            case KeyOperation.USE:
                self._keyring.use(request.key, request.generation)
            case KeyOperation.REMOVE:
                if request.key in self._keyring.keys:
                    self._keyring.remove(request.key)
            case KeyOperation.LIST | KeyOperation.FETCH:
                return
        await self._save_keyring()

    async def _save_keyring(self) -> None:
        if self._save is not None:
            await self._save(self._keyring)


def _key_operation_blocker(operation: KeyOperation, key: bytes, ring: Sequence[str]) -> str:
    """Return why the operation would make a member with these keys lose packets, or "" if it is safe."""
    if operation is KeyOperation.USE and fingerprint(key) not in ring:
        return "install the key before using it"
    if operation is KeyOperation.REMOVE and fingerprint(key) == ring[0]:
        return "the key in use cannot be removed: use another one first"
    return ""


def _expect_key_response(answer: ExchangeBody) -> KeyAnswer:
    match answer:
        case KeyAnswer():
            return answer
        case Refusal(reason=reason):
            raise ExchangeRefused(reason)
        case _:
            raise ExchangeRefused("the response is not about keys")

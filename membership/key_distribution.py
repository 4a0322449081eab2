"""Changes and lists the keyrings of all members while the cluster runs, as Serf's `keys` does.

A rotation has three rounds over all members: install the new key, use it, and remove the old one. If a member fails in
one round, the next one must wait; see `KeyReport.complete`. A round that would cut a member off does not begin: a key
is only used once all members have it, and only removed once none uses it. The rounds travel over streams, which are
encrypted separately, so they also reach a member with an old keyring.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TypeAlias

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

SaveKeyring: TypeAlias = Callable[[Keyring], Awaitable[None]]


def fingerprint(key: bytes) -> str:
    """The public name of a secret key: 16 hexadecimal digits."""
    return _fingerprint(key).hex()


def _fingerprint(key: bytes) -> bytes:
    return hashlib.blake2b(key, digest_size=FINGERPRINT_BYTES, person=b"hivemind-keyring").digest()


class KeyReport(msgspec.Struct, frozen=True):
    """The result of a round, for each member."""

    rings: Mapping[str, tuple[str, ...]]
    """The fingerprints of each successful member's keys, the one in use first."""
    failed: Mapping[str, str]
    """The reason of each failure by the member's name."""
    begun: bool = True
    """False if no keyring was changed, because a member was not ready."""

    @property
    def complete(self) -> bool:
        """Whether all members succeeded, so that the next round may begin."""
        return not self.failed


class KeyDistribution:
    """Both sides of a round. `save` is called with the keyring after each change, before the change is reported."""

    def __init__(self, own_name: str, keyring: Keyring, exchange: StreamExchange, save: SaveKeyring | None) -> None:
        self._own_name = own_name
        self._keyring = keyring
        self._exchange = exchange
        self._save = save

    @accept_former(told="state")
    def sign(self, state: PushPull) -> PushPull:
        """Add the fingerprint and the generation of the key that this member uses."""
        return msgspec.structs.replace(
            state, key_fingerprint=_fingerprint(self._keyring.used), key_generation=self._keyring.generation
        )

    @accept_former(told="state")
    def is_behind(self, state: PushPull) -> bool:
        """Whether the sender of `state` uses the key of a later rotation."""
        return self._uses_other_key(state) and state.key_generation > self._keyring.generation

    @accept_former(told="state")
    def differs(self, state: PushPull) -> bool:
        """Whether the sender of `state` uses another key, which is not known to be older."""
        return self._uses_other_key(state) and state.key_generation >= self._keyring.generation

    is_apart = differs
    """The name in version 0.2.0."""

    def _uses_other_key(self, state: PushPull) -> bool:
        return state.key_fingerprint not in (b"", _fingerprint(self._keyring.used))

    async def serve(self, request: KeyRequest) -> ExchangeBody:
        """Carry out another member's request. Answers with a Refusal if the keyring does not allow it."""
        try:
            await self._apply(request)
        except KeyringError as error:
            return Refusal(str(error))
        if request.operation is KeyOperation.FETCH:
            return KeyAnswer(self._keyring.keys, self._keyring.generation)
        return KeyAnswer(tuple(_fingerprint(key) for key in self._keyring.keys))

    async def change(
        self, operation: KeyOperation, key: bytes, *, members: Sequence[str], timeout_s: float
    ) -> KeyReport:
        """Carry out a round at all these members, if each of them is ready."""
        if operation in (KeyOperation.USE, KeyOperation.REMOVE):
            before = await self._ask_all(KeyOperation.LIST, b"", members=members, timeout_s=timeout_s)
            unready = {name: why for name, ring in before.rings.items() if (why := _why_not(operation, key, ring))}
            if before.failed or unready:
                return KeyReport({}, dict(sorted({**before.failed, **unready}.items())), begun=False)
        return await self._ask_all(operation, key, members=members, timeout_s=timeout_s)

    async def _ask_all(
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
                        self.serve(request) if name == self._own_name else self._ask(name, request, timeout_s)
                    )
                    rings[name] = tuple(print_.hex() for print_ in _accepted(answer).keys)
                except Exception as error:
                    # Any error of a stream to one member goes into the report.
                    failed[name] = str(error) or type(error).__name__

        async with trio.open_nursery() as nursery:
            for name in members:
                nursery.start_soon(ask, name)
        return KeyReport(dict(sorted(rings.items())), dict(sorted(failed.items())))

    async def catch_up(self, peer: str, *, timeout_s: float) -> None:
        """Replace the keyring by that of a peer that uses another key, unless this member's is newer.

        Raises KeyringError, and any error of the stream.
        """
        answer = _accepted(await self._ask(peer, KeyRequest(KeyOperation.FETCH, b""), timeout_s))
        if answer.keys and answer.keys[0] != self._keyring.used and answer.generation >= self._keyring.generation:
            self._keyring.replace(answer.keys, answer.generation)
            await self._saved()

    async def _ask(self, name: str, request: KeyRequest, timeout_s: float) -> ExchangeBody:
        payload = await self._exchange.exchange(name, KEYS_EXCHANGE, encode_exchange(request), timeout_s=timeout_s)
        return decode_exchange(payload)

    async def _apply(self, request: KeyRequest) -> None:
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
        await self._saved()

    async def _saved(self) -> None:
        if self._save is not None:
            await self._save(self._keyring)


def _why_not(operation: KeyOperation, key: bytes, ring: Sequence[str]) -> str:
    """The reason why a member with these keys would lose packets by the operation, or ""."""
    if operation is KeyOperation.USE and fingerprint(key) not in ring:
        return "install the key before using it"
    if operation is KeyOperation.REMOVE and fingerprint(key) == ring[0]:
        return "the key in use cannot be removed: use another one first"
    return ""


def _accepted(answer: ExchangeBody) -> KeyAnswer:
    match answer:
        case KeyAnswer():
            return answer
        case Refusal(reason=reason):
            raise ExchangeRefused(reason)
        case _:
            raise ExchangeRefused("the response is not about keys")

"""Seeded randomness, so that a lost API response can be rebuilt identically (dispatch/idempotency.py).

A write handler must take the IDs and secrets that appear in its response from `RANDOM`. Never use it for a cipher's
nonce.
"""

import hashlib
import hmac
import itertools
import random
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar

_stream: ContextVar[tuple[bytes, Iterator[int]] | None] = ContextVar("repeatable", default=None)


class _RepeatableRandom(random.SystemRandom):
    """Derives random values from the request's secret seed. Without a seed, it uses the system's generator."""

    def randbytes(self, n: int) -> bytes:
        stream = _stream.get()
        if stream is None:
            return super().randbytes(n)
        seed, counter = stream
        return hashlib.shake_256(seed + next(counter).to_bytes(8, "big")).digest(n)

    def getrandbits(self, k: int) -> int:
        return int.from_bytes(self.randbytes((k + 7) // 8), "big") >> (-k % 8)


RANDOM = _RepeatableRandom()


@contextmanager
def use_seed(seed: bytes) -> Iterator[None]:
    """Derive the values of `RANDOM` from `seed`, in this task and in the tasks and threads that it starts."""
    token = _stream.set((seed, itertools.count()))
    try:
        yield
    finally:
        _stream.reset(token)


def restart_sequence() -> AbstractContextManager[None]:
    """Return a context in which `RANDOM` restarts the current seed's sequence from the beginning."""
    stream = _stream.get()
    return nullcontext() if stream is None else use_seed(stream[0])


def use_derived_sequence(name: str) -> AbstractContextManager[None]:
    """Return a context in which `RANDOM` yields an independent sequence derived from the seed and `name`.

    Its values do not depend on how many were drawn before, which a cache may change.
    """
    stream = _stream.get()
    return nullcontext() if stream is None else use_seed(hmac.digest(stream[0], name.encode(), "sha256"))

"""Derives all random values from a seed: identifiers, keys and jitter.

Each module has a stream of its own on each machine. So a value that is drawn only once per process, as at an import,
shifts no others, and most identifiers survive when a history is shrunk.
"""

import os
import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.simulated.host import current_host

_INTERMEDIARIES = frozenset({__name__, "random", "secrets", "uuid", "nacl.utils"})


@contextmanager
def seed_randomness(seed: int) -> Iterator[None]:
    """OpenSSL and libsodium keep their own generators, for signatures, TLS handshakes and the salts of passwords."""
    streams: dict[str, random.Random] = {}
    urandom, seed_generator, state = os.urandom, random.Random.seed, random.getstate()

    def draw(size: int) -> bytes:
        frame = sys._getframe(1)
        while frame.f_globals.get("__name__") in _INTERMEDIARIES and frame.f_back is not None:
            frame = frame.f_back
        module, host = frame.f_globals.get("__name__"), current_host.get()
        if module == "tempfile":
            # Other processes with the same seed share the directory.
            return urandom(size)
        key = f"{seed} {host and host.address} {module}"
        if key not in streams:
            streams[key] = random.Random(key)
        return streams[key].randbytes(size)

    def seed_by_default(generator: random.Random, a: Any = None, version: int = 2) -> None:
        seed_generator(generator, draw(16) if a is None else a, version)

    def generate_key(curve: ec.EllipticCurve, backend: object = None) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(int.from_bytes(draw(24)) + 1, curve)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "urandom", draw)
        patch.setattr(random, "_urandom", draw)
        patch.setattr(random.Random, "seed", seed_by_default)
        patch.setattr(ec, "generate_private_key", generate_key)
        random.seed(seed)
        try:
            yield
        finally:
            random.setstate(state)

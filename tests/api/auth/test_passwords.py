"""Tests argon2id password hashes (RFC 9106), which are computed outside the event loop."""

import gc
import time

import pytest
import trio

from api.auth.passwords import MAX_WAITING, Argon2Hasher, hash_password, verify_password
from api.http.errors import Unavailable


async def test_a_hash_is_argon2id_and_verifies() -> None:
    hasher = Argon2Hasher()
    hashed = await hasher.hash("correct horse")
    assert hashed.startswith("$argon2id$v=19$m=19456,t=2,p=1$")
    assert hashed != hash_password("correct horse")
    assert await hasher.verify(hashed, "correct horse")
    assert not await hasher.verify(hashed, "wrong horse")
    assert not await hasher.verify(hashed, "x" * 5000)
    assert not verify_password("not a hash", "x")


@pytest.mark.slow
async def test_checking_passwords_does_not_block_the_event_loop() -> None:
    hasher, hashed, longest_s = Argon2Hasher(), hash_password("x"), 0.0

    async def check() -> None:
        await hasher.verify(hashed, "y")

    async with trio.open_nursery() as nursery:
        for _ in range(6):
            nursery.start_soon(check)
        gc.disable()  # A collection of everything that earlier tests have left takes longer.
        for _ in range(50):
            # CPU time of this thread: on a busy machine the wall clock would also count other processes.
            start_s = time.thread_time()
            await trio.lowlevel.checkpoint()
            longest_s = max(longest_s, time.thread_time() - start_s)
        gc.enable()
    assert longest_s < 0.02


@pytest.mark.slow
async def test_checks_beyond_the_queue_limit_are_refused_as_unavailable() -> None:
    hasher, hashed, refused = Argon2Hasher(at_once=1), hash_password("x"), 0

    async def check() -> None:
        nonlocal refused
        try:
            await hasher.verify(hashed, "y")
        except Unavailable:
            refused += 1

    with trio.move_on_after(0.2):
        async with trio.open_nursery() as nursery:
            for _ in range(MAX_WAITING + 20):
                nursery.start_soon(check)
    assert refused == 19

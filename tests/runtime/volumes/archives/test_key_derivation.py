"""Tests that keys are derived one at a time, only once, and outside the daemon's process."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from nacl.pwhash import argon2id

from runtime.volumes.archives import encryption, key_derivation

CHEAP = argon2id.OPSLIMIT_MIN, argon2id.MEMLIMIT_MIN


def test_the_derived_key_matches_argon2id() -> None:
    passphrase, salt = b"\x00\xff\n horse", os.urandom(16)
    assert key_derivation.derive_cached_key(passphrase, salt, *CHEAP) == argon2id.kdf(32, passphrase, salt, *CHEAP)


def test_derivations_run_one_at_a_time_and_a_cached_key_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    known, *salts = (os.urandom(16) for _ in range(4))
    running, release, calls, alone = threading.Event(), threading.Event(), [], threading.Lock()

    def run_child(passphrase: bytes, salt: bytes, *_: int) -> bytes:
        assert alone.acquire(blocking=False), "two derivations at once"
        calls.append(salt)
        if salt != known:
            running.set()
            assert release.wait(60)
        alone.release()
        return salt + passphrase

    monkeypatch.setattr(key_derivation, "_derive_in_child_process", run_child)
    encryption.derive_key(b"p", known)
    with ThreadPoolExecutor(9) as threads:
        keys = threads.map(encryption.derive_key, [b"p"] * 9, salts * 3)
        assert running.wait(60)
        assert encryption.derive_key(b"p", known).secret == known + b"p"
        release.set()
        assert [key.secret for key in keys] == [salt + b"p" for salt in salts * 3]
    assert sorted(calls) == sorted([known, *salts])
    assert encryption.derive_key(b"other", known).secret == known + b"other"


@pytest.mark.parametrize(
    ("end", "reason"),
    [("import os; os.kill(os.getpid(), 9)", "its process was killed"), ("raise MemoryError", "MemoryError")],
)
def test_a_failed_derivation_is_an_error_and_is_retried(monkeypatch: pytest.MonkeyPatch, end: str, reason: str) -> None:
    salt, start = os.urandom(16), key_derivation._CHILD.partition("from nacl")[0]
    first_victim = 'assert open("/proc/self/oom_score_adj").read() == "1000\\n"'
    monkeypatch.setattr(key_derivation, "_CHILD", f"{start}{first_victim}\n{end}")
    with pytest.raises(encryption.KeyUnavailable, match=f"needs 256 MiB of free memory: {reason}"):
        encryption.derive_key(b"p", salt)
    monkeypatch.setattr(key_derivation, "_CHILD", "print('ab')")
    assert encryption.derive_key(b"p", salt).secret == b"\xab"

"""Derives encryption keys from passphrases with argon2id or scrypt, one at a time, and caches them.

A derivation needs about all the spare memory of a small server. It therefore runs in a child process, which the kernel
kills before any container or the daemon if memory runs out. The lock and the cache are process-wide, like the memory
that they protect.
"""

import json
import subprocess
import sys
import threading
from collections import OrderedDict

KEY_BYTES = 32
_MAX_CACHED_KEYS = 1024
_SCRYPT = 0
"""The value of argon2id's operation count that selects scrypt instead."""
_CHILD = """
import contextlib, json, sys
with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:
    file.write("1000")
sys.path[:], size, passphrase, salt, operations, memory = json.load(sys.stdin)
passphrase, salt = bytes.fromhex(passphrase), bytes.fromhex(salt)
if operations:
    from nacl.pwhash.argon2id import kdf
    print(kdf(size, passphrase, salt, opslimit=operations, memlimit=memory).hex())
else:
    from hashlib import scrypt
    print(scrypt(passphrase, salt=salt, n=memory >> 10, r=8, p=1, maxmem=memory + (1 << 20), dklen=2 * size).hex())
"""

_Request = tuple[bytes, bytes, int, int]
_keys: OrderedDict[_Request, bytes] = OrderedDict()
"""LRU cache of derived keys, most recently used last."""
_keys_lock, _child_lock = threading.Lock(), threading.Lock()


class DerivationFailed(Exception):
    """Key derivation failed, usually for lack of memory. The message gives the reason."""


def derive_cached_key(passphrase: bytes, salt: bytes, operations: int, memory_bytes: int) -> bytes:
    """Return the key for a passphrase and salt. Raises DerivationFailed.

    A cached key is returned immediately. Otherwise the call blocks, and waits for any other derivation to finish first.
    """
    request = passphrase, salt, operations, memory_bytes
    if (key := _get_cached(request)) is not None:
        return key
    with _child_lock:
        key = _get_cached(request) or _derive_in_child_process(*request)
        with _keys_lock:
            _keys[request] = key
            if len(_keys) > _MAX_CACHED_KEYS:
                _keys.popitem(last=False)
    return key


def derive_scrypt(passphrase: bytes, salt: bytes, cost: int) -> bytes:
    """Derive a 64-byte scrypt key as restic does, with N = `cost`, r = 8 and p = 1. Raises DerivationFailed."""
    return derive_cached_key(passphrase, salt, _SCRYPT, cost << 10)


def _get_cached(request: _Request) -> bytes | None:
    with _keys_lock:
        if request in _keys:
            _keys.move_to_end(request)
        return _keys.get(request)


def _derive_in_child_process(passphrase: bytes, salt: bytes, operations: int, memory_bytes: int) -> bytes:
    request = json.dumps([sys.path, KEY_BYTES, passphrase.hex(), salt.hex(), operations, memory_bytes])
    failure = f"the key was not derived from the passphrase, which needs {memory_bytes >> 20} MiB of free memory"
    try:
        done = subprocess.run(
            [sys.executable, "-I", "-S", "-c", _CHILD], input=request, capture_output=True, text=True, check=False
        )
    except OSError as error:
        raise DerivationFailed(f"{failure}: {error}") from error
    if done.returncode < 0:
        raise DerivationFailed(f"{failure}: its process was killed")
    if done.returncode != 0:
        reason = done.stderr.strip().rpartition("\n")[2] or f"status {done.returncode}"
        raise DerivationFailed(f"{failure}: {reason}")
    return bytes.fromhex(done.stdout)

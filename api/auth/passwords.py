"""Password hashing with argon2id in PHC format, using OWASP's recommended parameters (19 MiB, two passes)."""

import nacl.exceptions
import nacl.pwhash.argon2id
import trio

from api.http.errors import Unavailable

_PASSES = 2
_MEMORY_BYTES = 19 * 1024 * 1024
MAX_PASSWORD_BYTES = 1024
MAX_WAITING = 100


def hash_password(password: str) -> str:
    """Hash a password. This takes 30 to 60 ms, so call it in a worker thread."""
    return nacl.pwhash.argon2id.str(password.encode(), opslimit=_PASSES, memlimit=_MEMORY_BYTES).decode()


def verify_password(password_hash: str, password: str) -> bool:
    """Return whether `password` matches `password_hash`; False if the hash is malformed.

    This takes about 30 ms, so call it in a worker thread. A leading byte-order mark is ignored, because releases up to
    0.6.0 kept the mark from a password file.
    """
    other = password[1:] if password.startswith("\ufeff") else f"\ufeff{password}"
    return _verify_argon2_hash(password_hash, password) or _verify_argon2_hash(password_hash, other)


def _verify_argon2_hash(password_hash: str, password: str) -> bool:
    try:
        return nacl.pwhash.argon2id.verify(password_hash.encode(), password.encode())
    except nacl.exceptions.InvalidkeyError, nacl.exceptions.ValueError:
        return False


class Argon2Hasher:
    """Hashes passwords in worker threads, at most `at_once` concurrently, so guessing cannot overload the node.

    The methods raise Unavailable if `MAX_WAITING` calls are already waiting.
    """

    def __init__(self, *, at_once: int = 2) -> None:
        self._limiter = trio.CapacityLimiter(at_once)

    async def hash(self, password: str) -> str:
        self._reject_if_overloaded()
        return await trio.to_thread.run_sync(hash_password, password, limiter=self._limiter)

    async def verify(self, password_hash: str, password: str) -> bool:
        if len(password.encode()) > MAX_PASSWORD_BYTES:
            return False
        self._reject_if_overloaded()
        return await trio.to_thread.run_sync(verify_password, password_hash, password, limiter=self._limiter)

    def _reject_if_overloaded(self) -> None:
        if self._limiter.statistics().tasks_waiting >= MAX_WAITING:
            raise Unavailable("too many passwords are being checked now; try again")

"""TOTP codes (RFC 6238) and recovery codes for two-factor authentication.

Codes use 6 digits, 30 s steps and SHA-1, because authenticator apps ignore other parameters. This module does no I/O;
callers pass in the time and the randomness.
"""

import base64
import hashlib
import hmac

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.totp import TOTP

STEP_S = 30
SECRET_BYTES = 20
"""The length that RFC 4226 recommends."""
RECOVERY_CODES = 10
_DIGITS = 6
_RECOVERY_BYTES = 10


def _make_generator(secret: bytes) -> TOTP:
    return TOTP(secret, _DIGITS, SHA1(), STEP_S)


def format_otpauth_url(secret: bytes, *, account: str, issuer: str) -> str:
    """Return the ``otpauth://`` URL that an authenticator app reads from a QR code."""
    return _make_generator(secret).get_provisioning_uri(account, issuer)


def find_matching_time_step(secret: bytes, code: str, now_s: float) -> int | None:
    """Return the time step that `code` is valid for, or None if the code is wrong.

    The steps before and after the current one are accepted too, to allow for slow typing and clock skew. If several
    steps match, the latest is returned, so that the code cannot be replayed for that step.
    """
    generator, present, typed = _make_generator(secret), int(now_s // STEP_S), _normalise_code(code)
    steps = (present + 1, present, present - 1)
    return max((step for step in steps if hmac.compare_digest(generator.generate(step * STEP_S), typed)), default=None)


def derive_recovery_codes(seed: bytes) -> list[str]:
    """Derive recovery codes, such as ``k3vq-7mzd-a2xw-p6ht``, from a secret, random `seed`."""
    values = (hmac.digest(seed, bytes([number]), "sha256")[:_RECOVERY_BYTES] for number in range(RECOVERY_CODES))
    texts = (base64.b32encode(value).decode().lower() for value in values)
    return ["-".join(text[start : start + 4] for start in range(0, len(text), 4)) for text in texts]


def hash_recovery_code(code: str) -> str:
    return hashlib.sha256(_normalise_code(code)).hexdigest()


def _normalise_code(code: str) -> bytes:
    """Lowercase a code and strip its separators. Apps show codes in groups, and people type them in either case."""
    return "".join(code.replace("-", "").split()).lower().encode()

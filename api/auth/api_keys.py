"""Creates and verifies API keys of the form ``hmk_<id>_<secret>``.

Only the SHA-256 of the secret is stored, which is safe because the secret has 256 random bits.
"""

import base64
import hashlib
import hmac
import secrets

from api.http.errors import AuthenticationFailed
from consensus.model.user import ApiKey
from consensus.store.state import State

PREFIX = "hmk_"


def create_key(seed: bytes | None = None) -> tuple[str, str, str]:
    """Create an API key, and return its ID, the complete key for the user, and the hash to store.

    The same secret 32-byte `seed` yields the same key, so that a retried request gets the same response.
    """
    source = secrets.token_bytes(32) if seed is None else seed
    key_id = hashlib.sha256(b"id" + source).hexdigest()[:12]
    secret = base64.urlsafe_b64encode(hashlib.sha256(b"secret" + source).digest()).decode().rstrip("=")
    return key_id, f"{PREFIX}{key_id}_{secret}", secret_hash(secret)


def secret_hash(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def verify_api_key(text: str, *, state: State, now_s: float) -> ApiKey:
    """Verify `text`, the complete key from a client, and return the stored key.

    Raises:
        AuthenticationFailed: the key is unknown or has expired.
    """
    key_id, _, secret = text.removeprefix(PREFIX).partition("_")
    key = state.api_keys.get(key_id)
    if key is None or not hmac.compare_digest(secret_hash(secret), key.secret_hash):
        raise AuthenticationFailed("the API key is not valid")
    if key.expires_at_s is not None and key.expires_at_s <= now_s:
        raise AuthenticationFailed("the API key has expired")
    return key

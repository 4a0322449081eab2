"""HMAC signatures for incoming and outgoing webhooks."""

import base64
import hashlib
import hmac


def sign_github_webhook(secret: str, body: bytes) -> str:
    """Sign the body of a request as GitHub, Gitea and Forgejo do."""
    return hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()


def sign_standard_webhook(key: bytes, message_id: str, timestamp: str, body: bytes) -> str:
    """Return a signature according to the Standard Webhooks specification, as GitLab computes it."""
    signed = f"{message_id}.{timestamp}.".encode() + body
    return "v1," + base64.b64encode(hmac.new(key, signed, hashlib.sha256).digest()).decode()

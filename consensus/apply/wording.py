"""The wording of refusals.

Refusals are part of the fingerprint and of the audit log, so all nodes must word them equally. While nodes of
version 0.2.0 may be in the cluster, refusals have its wording.
"""

from __future__ import annotations

from msgspec.structs import replace

from consensus.outcomes import Refusal

REWORDED_SINCE = 3
"""The feature level from which on refusals have today's wording."""

RELEASED = {
    " already exists": " exists already",
    "delete it and create it again": "delete it and make it anew",
    "delete it and deploy it as ": "delete it and deploy it anew as ",
    "has not reported its capabilities": "has not told what its machine has",
}
"""Today's phrases, and those of version 0.2.0."""


def reworded(refusal: Refusal, feature_level: int) -> Refusal:
    """`refusal` in the words of the cluster's feature level."""
    if feature_level >= REWORDED_SINCE:
        return refusal
    message = refusal.message
    for today, released in RELEASED.items():
        message = message.replace(today, released)
    return refusal if message == refusal.message else replace(refusal, message=message)

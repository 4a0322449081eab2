"""Selects the wording of refusals and stored alerts by feature level.

These texts are part of the replica fingerprint and of the audit log, so all nodes must produce the same words. A text
can therefore change only at a new feature level.
"""

from msgspec.structs import replace

from consensus.log.feature_levels import STANDARD_TERMS, STORED_DECISIONS
from consensus.outcomes import Refusal

REWORDED_SINCE = 3
"""The feature level from which refusals no longer use the wording of version 0.2.0."""

RELEASED = {
    " already exists": " exists already",
    "delete it and create it again": "delete it and make it anew",
    "delete it and deploy it as ": "delete it and deploy it anew as ",
    "has not reported its capabilities": "has not told what its machine has",
}
"""Maps current phrases to their wording in version 0.2.0."""


STANDARD = {
    " does not go on": " is not in progress",
    " goes on, and concurrency_policy": " is still running, and concurrency_policy",
    " is away": " is unreachable",
    "while the node was away": "while the node was unreachable",
    "wait for its end": "wait for it to finish",
    "waits for its end": "waits for it to finish",
    "no reboot is under way": "no reboot is in progress",
    "the reboot has gone on meanwhile": "the reboot has advanced meanwhile",
    " counts as lost, or": " is marked as lost, or",
    " is no longer to have a copy": " is no longer assigned a replica",
    "has not run with its present data": "has not run with its current data",
    "the volume has got other data meanwhile": "the volume's data was replaced meanwhile",
    "the volume got other data": "the volume's data was replaced",
    "the volume went on with a copy on another node": "the volume failed over to a replica on another node",
    "as when its disk is put back": "for example from a disk snapshot",
    "` ends this alert": "` resolves this alert",
    "go on with the copy on node": "promote the replica on node",
    "go back to the data from before, which": "return to the previous data, which",
    "take an upgrade back with": "undo an upgrade with",
    "no copy is known to have all commits": "no replica is known to have all commits",
    " has no copy on another node": " has no replica on another node",
    " has no copy yet, because": " has no replica yet, because",
    "until the copy is complete": "until the replica is complete",
    "is out of reach, and no copy has taken over": "is unreachable, and no replica has taken over",
    ", or has no copy": ", or has no replica",
    "expected one with a copy (": "expected one with a replica (",
    "the new writer lacks a copy of a volume": "the new writer lacks a replica of a volume",
    "a node for a copy has left": "a node for a replica has left",
    "a user has ordered": "a user has requested",
    "have got another writer or another group": "have a different writer or group",
    "is no longer remembered": "is no longer stored",
    "it was executed already": "it was already executed",
    " has its winner already": " already has a winner",
    "could not be told apart": "would have the same names",
    "the pipeline got another owner or power during": "the pipeline's owner or node access changed during",
    "give the pipeline that power": "give the pipeline node access",
    " wait already": " are already queued",
    " is a member already, at": " is already a member, at",
    "every node answers domains at port": "every node serves domains on port",
    "the second factor is on already": "two-factor authentication is already enabled",
    "the second factor was removed or replaced": "two-factor authentication was disabled or reset",
    " has no second factor": " has not set up two-factor authentication",
    "this one was used already; expected the next one": "this code was already used; wait for the next one",
    " got another value meanwhile": " was changed meanwhile",
    " has changed since; get it again": " was modified since it was read; read it again",
    " has a record already": " is already recorded",
    " went back to an earlier state": " reverted to an earlier state",
    "lists the newer data of their copies": "lists the newer data of their replicas",
    "the token key was rotated already": "the token key was already rotated",
    "this login was finished before; begin a new one": "this login was already completed; start a new one",
    "has power over nodes": "has node access",
    "has power over its node": "has node access",
    "a volume has got a group meanwhile": "a volume was added to a group meanwhile",
    "the stack got another owner before": "the stack's owner changed before",
    "was given to another node": "was assigned to another node",
    "was given up, and will be tried again": "failed, and will be retried",
}
"""Maps phrases of version 0.6.0 to the phrases that replace them from feature level `STANDARD_TERMS` on.

The source code uses the old phrases, and this table translates them to the new ones. The reverse would be unsafe,
because messages also quote errors from nodes: during an upgrade, new nodes would rewrite those quotations and old nodes
would not.
"""


def apply_standard_wording(message: str, feature_level: int) -> str:
    """Return `message` with the phrases of `STANDARD` replaced, if the cluster's feature level allows it."""
    if feature_level >= STANDARD_TERMS:
        for released, standard in STANDARD.items():
            message = message.replace(released, standard)
    return message


def reword_for_feature_level(refusal: Refusal, feature_level: int) -> Refusal:
    """Return `refusal` in the wording of the cluster's feature level."""
    if refusal.is_blocked and feature_level < STORED_DECISIONS:
        # Outcomes are stored for retries, and so must be the same on older nodes.
        refusal = replace(refusal, is_blocked=False)
    message = apply_standard_wording(refusal.message, feature_level)
    if feature_level < REWORDED_SINCE:
        for today, released in RELEASED.items():
            message = message.replace(today, released)
    return refusal if message == refusal.message else replace(refusal, message=message)

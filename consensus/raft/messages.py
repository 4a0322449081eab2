"""Formats of the Raft messages between nodes, and validation of received messages.

Each message is a dict with `type` and `from_term` (the sender's term). Anything not listed here is dropped, in
particular PySyncObj's own `apply_command`: peers are authenticated, but may run another version or have a bug.
`core.Core` dispatches each type to its handler.
"""

from typing import Any

FIELDS: dict[str, dict[str, type]] = {
    "append_entries": {"term": int, "commit_index": int, "exchange": int},
    "next_node_idx": {"next_node_idx": int, "reset": bool, "success": bool, "exchange": int},
    "snapshot_chunk": {
        "term": int, "commit_index": int, "exchange": int,
        "snapshot": int, "size": int, "offset": int, "data": bytes,
    },
    "snapshot_answer": {"snapshot": int, "offset": int, "done": bool, "exchange": int},
    "pre_vote": {"term": int, "last_log_index": int, "last_log_term": int},
    "pre_vote_answer": {"term": int, "granted": bool, "current": int},
    "request_vote": {"term": int, "last_log_index": int, "last_log_term": int, "transfer": bool},
    "response_vote": {"term": int},
    "stale": {"term": int},
    "timeout_now": {"term": int},
    "learner": {"last_log_index": int},
    "relay_request": {"targets": list},
    "relay_offer": {"targets": list},
    "relay": {"to": str, "body": dict},
    "relayed": {"sender": str, "body": dict},
}  # fmt: skip
RELAY_MESSAGE_TYPES = ("relay_request", "relay_offer", "relay", "relayed")
"""The message types that implement relaying through a third node. They are never relayed themselves."""
_APPEND_FIELDS: dict[str, type] = {"prevLogIdx": int, "prevLogTerm": int, "entries": list}


def is_well_formed(message: Any) -> bool:
    """Whether `message` has a known type and all fields of that type."""
    if not isinstance(message, dict) or not isinstance(kind := message.get("type"), str):
        return False
    fields = FIELDS.get(kind)
    if fields is None or not isinstance(message.get("from_term"), int):
        return False
    if not _has_fields(message, fields):
        return False
    if kind == "append_entries" and "prevLogIdx" in message:
        return _has_fields(message, _APPEND_FIELDS) and _are_valid_entries(message["entries"], message["prevLogIdx"])
    return True


def _has_fields(message: dict[str, Any], fields: dict[str, type]) -> bool:
    # This runs for every message. A loop takes half the time of a generator.
    for name, kind in fields.items():  # noqa: SIM110
        if not isinstance(message.get(name), kind):
            return False
    return True


def _are_valid_entries(entries: list[Any], previous: int) -> bool:
    """Return whether the entries have non-empty commands, terms, and consecutive indexes after `previous`."""
    for offset, entry in enumerate(entries, 1):
        if not isinstance(entry, (list, tuple)) or len(entry) != 3:
            return False
        command, index, term = entry
        if not isinstance(command, bytes) or not command or not isinstance(term, int) or index != previous + offset:
            return False
    return True

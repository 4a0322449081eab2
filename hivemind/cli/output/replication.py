"""Format the replication status of volumes for CLI output. Does no I/O.

Older servers return none of the replication fields.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

lazy from hivemind.cli.output.mounts import format_mounts
lazy from hivemind.client.answers import typed
lazy from hivemind.deploying.deploy_status import NextStep
lazy from hivemind.progress.next_steps import format_next_step

_DEFAULTS = {
    "reserved_by": [],
    "copies": 1,
    "pooled": False,
    "in_pool": False,
    "awaits_replica": False,
    "sync_interval": 2,
}
_REPLICATION_FIELDS = ("max_loss", "failover", "replication")
_UNITS_S = (("d", 86400), ("h", 3600), ("m", 60))


def format_lag(lag_s: float) -> str:
    """Format a replication lag given in seconds, as in ``1.4s`` or ``12m``."""
    for unit, length_s in _UNITS_S:
        if lag_s >= 2 * length_s:
            return f"{lag_s // length_s:.0f}{unit}"
    return f"{lag_s:.1f}s" if lag_s < 10 else f"{lag_s:.0f}s"


def format_copy_status(copy: Mapping[str, Any]) -> str:
    """Format the status of a volume's copy on one node, as in ``node-2 (zone b): ready, 1.4s old``."""
    zone = f" (zone {copy['zone']})" if copy["zone"] else ""
    age = "" if copy["lag_s"] is None else f", {format_lag(copy['lag_s'])} old"
    return f"{copy['node_id']}{zone}: {copy['state']}{age}"


def add_replication_columns(row: Mapping[str, Any]) -> dict[str, Any]:
    """Add the table columns `ready` and `lag` to a volume. Both are None if the volume is not replicated."""
    replication = row.get("replication")
    if replication is None:
        return {**row, "ready": None, "lag": None}
    lags = [_format_lag_cell(copy) for copy in replication["copies"] if copy["role"] == "copy"]
    return {**row, "ready": f"{replication['ready']}/{replication['wanted']}", "lag": lags}


def _format_lag_cell(copy: Mapping[str, Any]) -> str:
    words = [copy["node_id"], *([] if copy["lag_s"] is None else [format_lag(copy["lag_s"])])]
    return " ".join(words if copy["state"] == "ready" else [*words, copy["state"]])


def list_replication_notes(rows: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield the notes to print below a volume table: moves, failovers, and why failover is not automatic."""
    for row in rows:
        if (replication := row.get("replication")) is None:
            continue
        notes = _describe_move_and_failover(replication)
        if replication["wanted"] > 1 and replication["copies"] and not replication["auto_failover"]:
            notes.setdefault("failing_over", f"does not fail over automatically: {replication['manual_because']}")
        yield from (f"{row['name']}: {note}" for note in notes.values())


def format_volume_details(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a volume's details for display, with a readable summary in place of the raw replication fields."""
    shown = {
        key: value for key, value in row.items() if key not in _REPLICATION_FIELDS and _DEFAULTS.get(key, ...) != value
    }
    if mounts := shown.pop("mounts", None):
        shown["mounts"] = "\n".join(format_mounts(mounts))
    if steps := shown.pop("next_steps", None):
        numbered = enumerate(typed(steps, list[NextStep]), 1)
        shown["next_steps"] = "\n".join(format_next_step(number, step) for number, step in numbered)
    for key in ("recovery", "progress"):
        if detail := shown.pop(key, None):
            shown[key] = detail["message"]
    replication = row.get("replication")
    if replication is None:
        return shown
    copies = [
        {
            **{key: copy[key] for key in ("node_id", "zone", "role", "state")},
            "lag": None if copy["role"] == "writer" else _format_lag_or_unknown(copy["lag_s"]),
            "data_at": copy["data_at"],
        }
        for copy in replication["copies"]
    ]
    automatic = f"automatic, if the lag is below {replication['max_loss']:g}s"
    last = replication["last_failover"]
    return {
        **shown,
        "copies": f"{replication['ready']} of {replication['wanted']} ready",
        "nodes": copies,
        "copied_with": replication["copied_with"],
        "failover": automatic if replication["auto_failover"] else f"not automatic: {replication['manual_because']}",
        **_describe_move_and_failover(replication),
        "last_failover": last and f"at {last['at']} from {last['former_node_id']}: {describe_failover_data_loss(last)}",
    }


def _format_lag_or_unknown(lag_s: float | None) -> str:
    return "unknown" if lag_s is None else format_lag(lag_s)


def describe_failover_data_loss(last: Mapping[str, Any]) -> str:
    """Describe how much data a completed failover lost."""
    loss = f"up to {format_lag(last['lag_s'])} of writes were lost"
    if last["most_lost_s"] > last["lag_s"]:
        loss += f", or up to {format_lag(last['most_lost_s'])} if node {last['former_node_id']} was only cut off"
    if last.get("kept_responses"):
        return f"no write that a durable response acknowledged was lost; of other data, {loss}"
    if names := last.get("lossless_databases"):
        lag = f"up to {format_lag(max(last['lag_s'], last['most_lost_s']))}"
        databases = f"database{'s' if len(names) > 1 else ''} {', '.join(names)}"
        return f"{databases} lost no acknowledged commit; any other files are as of {last['data_at']} ({lag} behind)"
    return f"it has the data up to {last['data_at']}; {loss}"


def describe_durable_responses(status: Mapping[str, Any]) -> str:
    """Describe the status of durable responses, which acknowledge a write only once it is replicated."""
    others = ", ".join(status["unreplicated_volumes"])
    remark = status["reason"] or (others and f"except for volumes without a replica: {others}")
    return f"Durable responses: {status['state']}" + (remark and f" ({remark})")


def _describe_move_and_failover(replication: Mapping[str, Any]) -> dict[str, str]:
    """Describe a volume's current or failed move and its pending failover, keyed by their display labels."""
    changes = {}
    if move := replication["move"]:
        changes["moving"] = f"moves to {_describe_move_target(move)} since {move['since']} ({move['stage']})"
    elif failed := replication["failed_move"]:
        changes["failed_move"] = (
            f"did not move to {_describe_move_target(failed)} at {failed['at']}: {failed['problem']}"
        )
    if pending := replication["pending_failover"]:
        progress = (
            f"no automatic failover: {pending['problem']}" if pending["problem"] else ("a failover is about to start")
        )
        changes["failing_over"] = f"the writer is lost, and {progress}"
    return changes


def _describe_move_target(move: Mapping[str, Any]) -> str:
    if move["reason"] == "pool":
        return "the storage pool"
    return f"node {move['to']}" if move["to"] else "another node"

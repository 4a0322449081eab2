"""Describes the writes that a volume failover left behind on the former writer, for one alert per stack.

The former writer's data is retained as a "kept copy" and compared with the volume.
"""

from collections.abc import Sequence

from consensus.model.namespace import qualify_name, strip_namespace
from consensus.model.volume_copies import KeptCopy
from consensus.store.state import State
from consensus.store.tables import list_keys

_MAX_NAMED = 5


def make_failover_alert_subject(namespace: str) -> str:
    return qualify_name(namespace, "failover")


def list_copies_with_unreplicated_writes(state: State, namespace: str) -> list[KeptCopy]:
    """Return the kept copies with unreplicated changes, the most recent first."""
    copies = (state.kept_copies[key] for key in list_keys(state, "kept_copies", namespace))
    newer = (copy for copy in copies if copy.comparison is not None and copy.comparison.may_have_unreplicated_changes)
    return sorted(newer, key=lambda copy: (-copy.kept_at_s, copy.volume))


def describe_kept_copy_differences(copy: KeptCopy) -> str:
    """Describe how a copy that was kept after a failover differs from its volume."""
    found = copy.comparison
    if found is None:
        return "not compared yet, so it may have newer data"
    if found.problem:
        return f"it may have newer data, and could not be compared: {found.problem}"
    counts = {"only in this copy": found.missing, "modified": found.modified, "deleted": found.deleted}
    if parts := [f"{count} file{'s' * (count > 1)} {what}" for what, count in counts.items() if count]:
        return ", ".join(parts)
    has_database = copy.base is not None and bool(copy.base.databases)
    return "the database lost no acknowledged commit" if has_database else "nothing newer than the volume"


def describe_losses(copies: Sequence[KeptCopy]) -> str:
    """Return the alert message for the copies from `list_copies_with_unreplicated_writes`."""
    namespace = copies[0].namespace
    named = [
        f"copy {copy.id} of volume {strip_namespace(copy.volume)} on node {copy.node_id}"
        f" ({describe_kept_copy_differences(copy)})"
        for copy in copies[:_MAX_NAMED]
    ]
    named += [f"and {len(copies) - _MAX_NAMED} more"] if copies[_MAX_NAMED:] else []
    argument = f"{copies[0].id if len(copies) == 1 else 'ID'} -n {namespace}"
    results = [copy.comparison for copy in copies if copy.comparison is not None]
    steps = []
    if not all(each.problem for each in results):
        steps.append(f"list the changes with `hivemind volume kept files {argument}`")
    if any(each.missing for each in results):
        steps.append(f"copy missing files back with `hivemind volume kept recover {argument}`")
    if any(each.problem for each in results):
        steps.append(f"download all files with `hivemind volume kept backup {argument} old.backup`")
    if all(copy.base is not None and copy.base.kept_responses for copy in copies):
        return (
            f"a failover in {namespace} lost no write that a durable response acknowledged. Only unacknowledged or"
            f" non-HTTP writes can be in {', '.join(named)}. If you need them, {', '.join(steps)}."
            f" Delete the copy with `hivemind volume kept rm {argument}`"
        )
    return (
        f"a failover in {namespace} left the last writes behind, in {', '.join(named)}:"
        f" {', '.join(steps)}, and then delete the copy with `hivemind volume kept rm {argument}`"
    )

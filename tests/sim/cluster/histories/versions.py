"""The model of which version the stack may have, from the user's commands and their reported results alone."""

from tests.sim.cluster.histories.record import Effect, Operation, Record

_CHANGES = Effect.DEPLOYS | Effect.RESTORES
_JUST_BEFORE_S = 1e-6


def list_possible_versions(record: Record, at_s: float) -> set[int]:
    """Return the versions that the stack may have at this time: one, unless operations overlap or are in progress."""
    versions: set[int] = set()
    for operation in _list_deciding(record, at_s):
        versions |= list_targets(record, operation)
    return versions


def may_be_mixed(record: Record, at_s: float) -> bool:
    """Return whether the cluster has reported that a deploy was left half done, or the user has accepted that."""
    return any(_may_mix(record, operation, at_s) for operation in _list_deciding(record, at_s))


def has_only_repeated_old_migration(record: Record, deploy: Operation) -> bool:
    """Return whether a deploy has failed because the unchanged migration has refused a newer schema.

    It has changed no service, so there is nothing to roll back, and the stack is as whole as before.
    """
    runs = (each for each in record.containers if deploy.began_s <= each.started_s <= deploy.ended_s)
    refused = [each for each in runs if each.is_refused and each.version == deploy.version]
    if deploy.status != "failed" or not refused:
        return False
    servers = [each for each in record.containers if (each.role, each.namespace) == ("web", refused[0].namespace)]
    return {each.version for each in servers if each.started_s < deploy.began_s < each.ended_s} == {deploy.version}


def _list_deciding(record: Record, at_s: float) -> list[Operation]:
    """Return the last operation that has replaced the whole stack, and all that may have changed it since it began."""
    begun = record.list_operations(_CHANGES, until_s=at_s)
    complete = [each for each in begun if each.ended_s <= at_s and (each.status == "succeeded" or each.is_applied)]
    since_s = max((each.began_s for each in complete), default=0.0)
    return [each for each in begun if each.ended_s > at_s or (each.ended_s >= since_s and _has_effect(record, each))]


def _has_effect(record: Record, operation: Operation) -> bool:
    if operation.effect & Effect.RESTORES:
        return operation.is_applied or operation.status in ("unknown", "removed")
    if operation.status == "superseded":
        # It stays if it had begun to delete the old services.
        return record.projects[operation.version].can_succeed if operation.version else True
    return operation.status != "rolled_back"


def list_targets(record: Record, operation: Operation) -> set[int]:
    """Return the versions that an operation may install."""
    if operation.version is not None:
        return {operation.version}
    sources = list_source_times(record, operation)
    if not sources:
        return set(record.projects)
    return {version for at_s in sources for version in list_possible_versions(record, at_s)}


def list_source_times(record: Record, operation: Operation) -> list[float]:
    """Return the times to whose state a rollback or a restore may return; none if they are unknown."""
    before_s = operation.began_s - _JUST_BEFORE_S
    if operation.name == "set":
        return [before_s]
    if operation.name == "undo":
        earlier = record.list_operations(Effect.RESTORES, until_s=before_s)
        applied = [each for each in earlier if each.is_applied or each.ended_s > before_s]
        last = applied[-1:] if applied and applied[-1].is_applied else applied[-2:]
        return [at_s for each in last for at_s in (each.began_s - _JUST_BEFORE_S, min(each.ended_s, before_s))]
    times = [] if operation.data_at_s is None else [min(operation.data_at_s, before_s)]
    if operation.name in ("rollback", "rollback-data"):
        for deploy in reversed(record.list_operations(Effect.DEPLOYS, until_s=before_s)):
            times.append(deploy.began_s - _JUST_BEFORE_S)
            # A deploy of the files that the stack already has may change nothing, and is then not undone.
            is_new = deploy.version not in list_possible_versions(record, times[-1])
            if deploy.reads_files and deploy.status == "succeeded" and is_new:
                break
    return times


def _may_mix(record: Record, operation: Operation, at_s: float) -> bool:
    if operation.effect & Effect.DEPLOYS:
        if operation.status in ("failed", "unknown", "removed"):
            return not (operation.is_aborted_by_restore or has_only_repeated_old_migration(record, operation))
        if not operation.is_atomic and operation.status == "superseded":
            return True
    # A change of settings deploys the whole stack, too.
    if operation.reads_files or (operation.name, operation.status) == ("set", "succeeded") or operation.ended_s > at_s:
        return False
    return any(may_be_mixed(record, source_s) for source_s in list_source_times(record, operation))

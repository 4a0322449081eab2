"""The model of which settings the stack may have, from the user's commands and their reported results alone."""

import itertools

from tests.sim.cluster.histories.project import DATABASES, WRONG
from tests.sim.cluster.histories.record import Effect, Key, Operation, Record, Value
from tests.sim.cluster.histories.versions import list_source_times

Values = set[Value | None]
"""None stands for a setting that is not set."""

FLAVOR, KEY = Key("variable", "FLAVOR"), Key("variable", "KEY")
_KEPT = ("succeeded", "done", "failed", "superseded")
"""A change of settings with one of these results stays saved, whether or not it has reached the services."""
_JUST_AFTER_S = 1e-6
_ROLLBACKS = ("rollback", "redeploy", "undo-change")


def list_keys(record: Record) -> list[Key]:
    return list(dict.fromkeys(each.change.key for each in record.operations if each.change))


def list_possible_values(record: Record, key: Key, at_s: float) -> Values:
    """Return the values that a setting may have at this time: one, unless operations overlap or results are unknown."""
    values: Values = {None}
    for operation in sorted(record.operations, key=_get_start):
        if _get_start(operation) > at_s:
            break
        is_over = operation.ended_s <= at_s
        is_own = operation.change is not None and operation.change.key == key
        restore = None if is_own or operation.status == "refused" else _find_awaited_restore(record, operation)
        if restore is not None and restore.began_s <= at_s:
            values |= list_possible_values(record, key, restore.began_s - _JUST_AFTER_S)
        if (change := operation.change) is not None and change.key == key:
            changed = {change.apply(each) for each in values}
            if change.is_stored or (is_over and operation.status in _KEPT):
                values = changed
            elif operation.status != "refused" and not (is_over and operation.status == "rolled_back"):
                values |= changed
        elif operation.status != "refused" and (restored := _list_restored(record, key, operation, at_s)):
            is_certain = is_over and (operation.status in ("succeeded", "done") or operation.is_applied)
            if key.kind == "extension" and operation.name in ("rollback", "redeploy", "rollback-data"):
                # These neither add nor remove a service, but restore its settings.
                restored = {new if old and new else old for old in values for new in restored} | (
                    restored if operation.name == "rollback-data" else set()
                )
            if operation.keeps_secrets:
                pairs = itertools.product(values, restored)
                restored = {now if any(it and it.is_secret for it in (now, old)) else old for now, old in pairs}
            values = restored if is_certain and not _overlaps_change(record, key, operation) else values | restored
    return values


def may_fail_to_start(record: Record, version: int, at_s: float) -> bool:
    """Return whether the settings may be such that `web` of this version exits."""
    secrets = list_possible_values(record, KEY, at_s)
    if any(each and each.text == WRONG for each in secrets | list_possible_values(record, FLAVOR, at_s)):
        return True
    may_lack_url = all(None in list_possible_values(record, Key("database", name), at_s) for name in DATABASES)
    return record.projects[version].is_needy and (None in secrets or may_lack_url)


def _get_start(operation: Operation) -> float:
    return operation.began_s if operation.change is None else operation.change.at_s


def _find_awaited_restore(record: Record, deploy: Operation) -> Operation | None:
    """Return the restore behind which a deploy of files or a rollback was queued, with the settings of that time."""
    restores = (each for each in record.operations if Effect.RESTORES in each.effect and each.status != "refused")
    is_deploy = deploy.reads_files or deploy.name in _ROLLBACKS
    return next((each for each in restores if is_deploy and each.began_s <= deploy.began_s < each.ended_s), None)


def _list_restored(record: Record, key: Key, operation: Operation, at_s: float) -> Values:
    """Return the values that an operation may bring back; none if it leaves the setting alone.

    Restores replace all settings. Rollbacks restore variables and fields, and keep the domains and databases.
    """
    if operation.step == ("rm", "volumes"):
        return {None}
    is_over = operation.ended_s <= at_s
    is_local = operation.name == "rollback-data" and not any("using a backup" in text for text in operation.warnings)
    if Effect.RESTORES in operation.effect:
        if is_over and not (operation.is_applied or operation.status in ("unknown", "removed")):
            return set()
    elif operation.name not in _ROLLBACKS or (is_over and operation.status == "rolled_back"):
        return set()
    if key.kind in ("domain", "database") and (is_local or Effect.RESTORES not in operation.effect):
        return set()
    before_s = operation.began_s - _JUST_AFTER_S
    times = [operation.target.began_s] if operation.target else list_source_times(record, operation)
    if not times:
        times = [0.0, *(_get_start(each) for each in record.operations)]
    return set(itertools.chain(*(list_possible_values(record, key, min(each, before_s)) for each in times)))


def _overlaps_change(record: Record, key: Key, operation: Operation) -> bool:
    """Return whether the cluster may have received an earlier change of the setting after this operation."""
    changes = (each for each in record.operations if each.change and each.change.key == key)
    return any(each.change.at_s <= operation.began_s < each.change.answered_s for each in changes)

"""The ``hivemind backup status`` command, and the backup section of ``hivemind status``."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client import ApiError, ClientError
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.model.sizes_and_durations import format_size
lazy from hivemind.client._async.requests import AsyncRequests

CHECK_COLUMNS = {"CHECK": "check_status", "CHECKED": "checked_at"}
_SUMMARY = {"STACK": "name", "BACKUP": "status", "LAST GOOD": "last_success_at", **CHECK_COLUMNS}
_COLUMNS = {
    **_SUMMARY,
    "CONSISTENCY": "consistency",
    "NEXT": "next_backup_at",
    "RESTORE TEST": "tested",
    "LAST PASSED": "passed_at",
    "EXCLUDED": "excluded",
}
_MAX_LISTED_STACKS = 10
_MAX_LISTED_NAMES = 10


async def fetch_backup_policy(client: AsyncRequests) -> dict[str, Any] | None:
    """Return the cluster's backup policy, or None if there is none or the user can see only some namespaces."""
    try:
        policy: dict[str, Any] = await client.get("/backups/policy")
    except ApiError as error:
        if error.status not in (403, 404):
            raise
        return None
    return policy


def describe_backup_policy(policy: Mapping[str, Any]) -> dict[str, Any]:
    recent = f", and all of the last {hours} hours" if (hours := policy.get("keep_hours")) else ""
    return {
        "location": policy["location"],
        "schedule": f"{policy['schedule']} ({policy['time_zone']})",
        "verify_schedule": policy["verify_schedule"],
        **({"verify_downloads": _describe_restore_test_downloads(policy)} if policy.get("verify_cycle_days") else {}),
        "retention": ", ".join(f"{count} {period}" for period, count in policy["keep"].items()) + recent,
        **({"pruning": "by `hivemind backup prune` on another machine"} if policy.get("append_only") else {}),
    }


def _describe_restore_test_downloads(policy: Mapping[str, Any]) -> str:
    budget, used, days = (policy[f"verify_{name}"] for name in ("budget_bytes", "monthly_bytes", "cycle_days"))
    text = f"a budget of {format_size(budget)} a month" if budget else "no monthly budget"
    cycle = f"{days} day{'s' * (days > 1)}"
    return f"{text}; about {format_size(used)} a month, which reads all data in {cycle}" if used else text


@click.command()
@click.argument("stack", required=False)
@click.option("--check", is_flag=True, help="Check the repository again first, waiting up to 5 seconds.")
@pass_session
def status(session: Session, stack: str | None, check: bool) -> None:
    """Show each stack's last good backup, the last check of its recovery points, and any data without a backup."""
    policy = session.ask(fetch_backup_policy)
    if not (stacks := _fetch_stack_backup_statuses(session, stack, check=check)) and stack is not None:
        stacks = [session.ask(lambda client: client.get(f"/backups/stacks/{path_part(stack)}"))]
    if session.output != "table":
        print_in_output_format(session.output, {"policy": policy, "stacks": stacks})
        return
    if policy is not None:
        print_in_output_format("table", describe_backup_policy(policy) | {"state_stored_at": policy["state_stored_at"]})
    rows = list(map(_make_status_row, stacks))
    print_in_output_format(
        "table", rows, _COLUMNS | ({"HOST PATHS": "included"} if any(each["included"] for each in rows) else {})
    )
    remarks = [f"{e['name']}: {e['message']}" for e in stacks if e["message"] and e["status"] != "unprotected"]
    remarks += (f"{e['name']}: {text}" for e in rows for text in e["problems"])
    remarks += (f"{e['name']}: restore test: {text}" for e in stacks if (text := e["restore_test"]["message"]))
    if policy is not None and policy["state_error"]:
        remarks.append(f"the last upload of the cluster state failed: {policy['state_error']}")
    for remark in (
        *remarks,
        *_describe_all_unprotected_data([_add_missing_data_to_unprotected(each) for each in stacks]),
    ):
        print_note(escape_control_sequences(remark))


def flatten_repository_check(item: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stack or recovery point with its repository check result flattened into top-level table fields.

    Older nodes report no repository check, which is shown as unchecked.
    """
    check = item.get("check", {"status": "unchecked", "checked_at": None, "problems": []})
    return {**item, "check_status": check["status"], "checked_at": check["checked_at"], "problems": check["problems"]}


def _fetch_stack_backup_statuses(session: Session, stack: str | None, *, check: bool) -> list[dict[str, Any]]:
    def print_warnings(page: Mapping[str, Any]) -> None:
        for text in page.get("warnings", ()):
            warn(text)

    try:
        rows = fetch_all_rows(
            session, "/backups/stacks", "stacks", look=print_warnings, name=stack, check=check or None
        )
    except ApiError as error:
        if error.status != 400:
            raise
        # Servers of version 0.6.0 reject these query parameters.
        rows = fetch_all_rows(session, "/backups/stacks", "stacks")
    return [each for each in rows if stack in (None, each["name"])]


def _make_status_row(stack: Mapping[str, Any]) -> dict[str, Any]:
    test, excluded = stack["restore_test"], ", ".join(stack["settings"]["exclude"])
    included = ", ".join(stack["settings"].get("include", ()))
    return {
        **flatten_repository_check(stack),
        "excluded": excluded,
        "included": included,
        "tested": test["status"],
        "passed_at": test["last_passed_at"],
    }


def print_backup_summary(session: Session) -> None:
    """Print the backup status of the stacks, starting with those that need attention.

    Prints nothing if the user lacks the permission, or the node is too old.
    """
    try:
        stacks = fetch_all_rows(session, "/backups/stacks", "stacks")
    except ApiError as error:
        if error.status not in (401, 403, 404):
            raise
        return
    stacks = [_add_missing_data_to_unprotected(flatten_repository_check(each), lists_excluded=False) for each in stacks]
    stacks = [each for each in stacks if each["unprotected"] or each["status"] != "unprotected"]
    stacks.sort(
        key=lambda each: (
            each["status"] != "failed",
            not each["problems"],
            not each["unprotected"],
            each["last_success_at"] or "",
        )
    )
    if any(each["status"] != "unprotected" for each in stacks):
        print_in_output_format("table", stacks[:_MAX_LISTED_STACKS], _SUMMARY)
    for remark in _describe_all_unprotected_data(stacks[:_MAX_LISTED_STACKS]):
        print_note(escape_control_sequences(remark))
    if stacks[_MAX_LISTED_STACKS:]:
        print_note(f"and {len(stacks) - _MAX_LISTED_STACKS} more stacks: `hivemind backup status`")


def warn_of_unprotected_data(session: Session, stack: str) -> None:
    """Warn after a deploy about data that will not be backed up.

    Errors are not raised, because the deploy itself has succeeded.
    """
    try:
        item = session.ask(lambda client: client.get(f"/backups/stacks/{path_part(stack)}"))
    except ClientError as error:
        if not isinstance(error, ApiError) or error.status not in (403, 404):
            print_note(f"the backup status of {stack} is unknown: {error}")
        return
    if gaps := [each for each in item["unprotected"] if not each["pending"]]:
        for remark in _describe_all_unprotected_data([{**item, "unprotected": gaps}]):
            print_note(escape_control_sequences(remark))


def _add_missing_data_to_unprotected(stack: Mapping[str, Any], *, lists_excluded: bool = True) -> dict[str, Any]:
    """Return a stack's backup status, with the data missing from its last recovery point added to `unprotected`."""
    gaps = (each for each in stack.get("uncovered", ()) if lists_excluded or each["reason"] != "excluded")
    return {**stack, "unprotected": list({each["name"]: each for each in (*gaps, *stack["unprotected"])}.values())}


def describe_unprotected_data(stack: str, gaps: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    for reason in dict.fromkeys(each["reason"] for each in gaps):
        names = [each["name"] for each in gaps if each["reason"] == reason]
        more = f" and {len(names) - _MAX_LISTED_NAMES} more" if names[_MAX_LISTED_NAMES:] else ""
        yield f"{stack}: no backup of {', '.join(names[:_MAX_LISTED_NAMES])}{more} ({reason})"


def _describe_all_unprotected_data(stacks: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    for stack in stacks:
        yield from describe_unprotected_data(stack["name"], stack["unprotected"])
    yield from {each["message"] for each in stacks if each["status"] == "unprotected"}

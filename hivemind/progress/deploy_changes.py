"""Show what a deploy has changed, and wait for the changes to take effect."""

from typing import Any

import click

from consensus.model.credential_detection import CREDENTIAL
from hivemind.client.address import path_part
from hivemind.progress.connection import OutputConnection
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.progress.app_progress import wait_for_replicas
lazy from hivemind.progress.deployment_progress import wait_for_deployment
lazy from hivemind.progress.replication_progress import list_volumes_to_await_replication, wait_for_replication

_CHANGE_COLUMNS = {"CHANGE": "change", "KIND": "kind", "NAME": "name"}


def show_changes(connection: OutputConnection, answer: dict[str, Any]) -> None:
    """Print a table of the deploy's objects, followed by the changed fields that a dry run found."""
    if connection.output != "table":
        print_in_output_format(connection.output, answer, _CHANGE_COLUMNS)
        return
    rows = [{**item, "change": "unchanged"} if item["change"] == "none" else item for item in answer["objects"]]
    print_in_output_format("table", rows, _CHANGE_COLUMNS)
    # Older nodes do not report fields.
    for item in (each for each in answer["objects"] if each.get("fields")):
        click.echo(f"\n{item['kind']} {item['name']}")
        for field in item["fields"]:
            is_hidden = any(CREDENTIAL.search(f"{field['field']}={field[side]}") for side in ("old", "new"))
            for sign, value in (("-", field["old"]), ("+", field["new"])):
                for line in () if value is None else ["<hidden>"] if is_hidden else value.split("\n"):
                    click.echo(f"  {sign} {field['field']}: {line}")


def wait_for_changed_apps_and_volumes(
    connection: OutputConnection, changes: list[dict[str, Any]], timeout_s: float
) -> None:
    """Wait until the changed apps are ready and the changed volumes are replicated.

    Exits with status 1 if an app fails or takes longer than `timeout_s`.
    """
    for change in changes:
        wait_for_app_change(connection, change, timeout_s)
    wait_for_replication(connection, list_volumes_to_await_replication(changes))


def wait_for_app_change(connection: OutputConnection, change: dict[str, Any], timeout_s: float) -> None:
    """Wait for a changed app's deployment, or for its replicas if it has none. Exits with status 1 on failure."""
    if change.get("deployment_id"):
        wait_for_deployment(connection, change["deployment_id"], timeout_s)
    elif change["kind"] == "app" and change["change"] != "delete":
        wait_for_replicas(connection, change["name"], timeout_s, accepts_rollback=True, is_deploy=True)
        if change["change"] == "create":
            print_new_app_warnings(connection, change["name"])


def print_new_app_warnings(connection: OutputConnection, name: str) -> None:
    """Print the warnings of an app that has just started. Only then are the volumes of its image known."""
    extract_and_print_warnings(connection.output, connection.ask(lambda client: client.get(f"/apps/{path_part(name)}")))

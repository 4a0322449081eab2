"""The ``hivemind apply`` and ``hivemind delete`` commands, which apply and delete Kubernetes manifests."""

from collections.abc import Sequence
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.deploying.manifests import limit_total_document_size, read_documents
from hivemind.progress.deploy_changes import show_changes, wait_for_changed_apps_and_volumes

_FILES = click.option(
    "--file",
    "-f",
    "files",
    multiple=True,
    required=True,
    type=click.Path(allow_dash=True),
    help="Manifest file, URL or directory, or - for standard input (repeatable).",
)


@click.command()
@_FILES
@click.option(
    "--dry-run",
    type=click.Choice(["none", "client", "server"]),
    default="none",
    flag_value="server",
    is_flag=False,
    callback=lambda context, parameter, value: value != "none",
    help="Show the changes without making them.",
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the replicas.")
@click.option("--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for each app.")
@pass_session
def apply(session: Session, files: Sequence[str], dry_run: bool, detach: bool, timeout: float) -> None:
    """Create or update resources from Kubernetes manifests."""
    with limit_total_document_size():
        objects = [document for file in files for document in read_documents(file)]
    body = {"objects": objects, "dry_run": dry_run}
    if session.namespace is not None:
        body["namespace"] = session.namespace
    answer = session.ask(lambda client: client.post("/manifests", body))
    for warning in answer["warnings"]:
        click.echo(f"warning: {warning}", err=True)
    if not (detach or dry_run):
        wait_for_changed_apps_and_volumes(replace(session, namespace=answer["namespace"]), answer["objects"], timeout)
    show_changes(session, answer)


@click.command()
@_FILES
@click.option("--volumes", is_flag=True, help="Also delete the volumes and their data.")
@add_ignored_yes_option
@pass_session
def delete(session: Session, files: Sequence[str], volumes: bool) -> None:
    """Delete the resources in Kubernetes manifests. Volumes are kept unless --volumes is given."""
    with limit_total_document_size():
        body: dict[str, Any] = {
            "objects": [each for file in files for each in read_documents(file)],
            "volumes": volumes,
        }
    if session.namespace is not None:
        body["namespace"] = session.namespace
    answer = session.ask(lambda client: client.post("/manifests/delete", body))
    if not answer["objects"]:
        click.echo(f"nothing to delete in namespace {answer['namespace']!r}", err=True)
    show_changes(session, answer)

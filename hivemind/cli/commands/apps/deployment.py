"""The ``hivemind deployment`` commands, which create, follow, promote and roll back app deployments."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.specs.app_spec import copy_options_to_spec, get_mapping_field, merge_into_field
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.specs.strategy_options import add_strategy_options, make_strategy_body
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.progress.deployment_progress import wait_for_deployment

_COLUMNS = {
    "ID": "id",
    "APP": "app_name",
    "IMAGE": "image",
    "STRATEGY": "strategy",
    "STATUS": "status",
    "CREATED": "created_at",
    "MESSAGE": "message",
}
_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for the deployment to finish.")
_timeout = click.option(
    "--timeout", type=DurationType(), default=900.0, show_default=True, help="Time to wait for the deployment."
)


@click.group()
def deployment() -> None:
    """Manage deployments."""


@deployment.command("ls")
@click.option("--app", "app_name", help="Only deployments of this app.")
@click.option("--status", help="Only deployments with this status.")
@as_list_command(_COLUMNS)
def ls(session: Session, app_name: str | None, status: str | None) -> Sequence[Row]:
    """List deployments, newest first."""
    answer = session.ask(lambda client: client.get("/deployments", app_name=app_name, status=status))
    return list(answer["deployments"])


@deployment.command()
@click.argument("app_name", required=False)
@click.option(
    "--file",
    "-f",
    type=BODY_FILE,
    help="YAML or JSON file with the body of POST /deployments.",
)
@click.option("--image", help="New image.")
@click.option(
    "--resolve-image/--no-resolve-image",
    default=None,
    help="Pin the tag to its current digest (default: as for the app).",
)
@click.option("--replicas", type=click.IntRange(min=0), help="New number of replicas.")
@click.option("--env", "-e", multiple=True, metavar="KEY=VALUE", help="Set an environment variable (repeatable).")
@click.option("--label", "-l", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
@click.option("--execute", is_flag=True, help="Start the deployment and wait for it.")
@add_strategy_options
@_detach
@_timeout
@pass_session
def create(session: Session, file: Path | None, execute: bool, detach: bool, timeout: float, **options: Any) -> None:
    """Create a deployment from --file and the flags, which take precedence."""
    body = _make_deployment_body(file, **options)
    answer = extract_and_print_warnings(session.output, session.ask(lambda client: client.post("/deployments", body)))
    if execute:
        session.ask(lambda client: client.post(f"/deployments/{answer['id']}/execute"))
        if not detach:
            answer = {**answer, "message": wait_for_deployment(session, answer["id"], timeout)}
    print_in_output_format(session.output, answer)


def _make_deployment_body(
    file: Path | None, *, env: Sequence[str], label: Sequence[str], **options: Any
) -> dict[str, Any]:
    body = {} if file is None else read_body(file)
    strategy = make_strategy_body(options, get_mapping_field(body, "strategy"))
    copy_options_to_spec(
        body, {**options, "strategy": strategy}, ("app_name", "image", "resolve_image", "replicas", "strategy")
    )
    merge_into_field(body, "environment", dict(parse_key_value("--env", text) for text in env))
    merge_into_field(body, "labels", dict(parse_key_value("--label", text) for text in label))
    if not body.get("app_name"):
        raise click.UsageError("APP_NAME is required (or `app_name` in the file)")
    return body


add_request(deployment, "info", "GET", "/deployments/{deployment_id}", "Show a deployment.")


@deployment.command()
@click.argument("deployment_id")
@click.option("--wait", is_flag=True, help="Wait for the deployment to finish.")
@_timeout
@pass_session
def status(session: Session, deployment_id: str, wait: bool, timeout: float) -> None:
    """Show the progress of a deployment."""
    if wait:
        wait_for_deployment(session, deployment_id, timeout)
    print_in_output_format(
        session.output, session.ask(lambda client: client.get(f"/deployments/{deployment_id}/status"))
    )


@deployment.command()
@click.argument("deployment_id")
@_detach
@_timeout
@pass_session
def execute(session: Session, deployment_id: str, detach: bool, timeout: float) -> None:
    """Start a deployment."""
    answer = session.ask(lambda client: client.post(f"/deployments/{deployment_id}/execute"))
    if not detach:
        answer = {**answer, "message": wait_for_deployment(session, deployment_id, timeout)}
    print_in_output_format(session.output, answer)


@deployment.command()
@click.argument("deployment_id")
@click.option("--variant", help="Winning variant of an A/B test.")
@pass_session
def promote(session: Session, deployment_id: str, variant: str | None) -> None:
    """Advance a deployment to its next step, even if it is paused."""
    body = {} if variant is None else {"variant": variant}
    print_in_output_format(
        session.output, session.ask(lambda client: client.post(f"/deployments/{deployment_id}/promote", body))
    )


add_request(
    deployment,
    "dismiss",
    "POST",
    "/deployments/{deployment_id}/dismiss",
    "Accept an app's state after a failed deployment, and resolve the alert.",
)
add_request(
    deployment,
    "rollback",
    "POST",
    "/deployments/{deployment_id}/rollback",
    "Roll the app back to its state before the deployment.",
)

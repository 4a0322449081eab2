"""The ``hivemind app update|history|diff|rollback`` commands, which update an app and manage its revisions."""

import difflib
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.specs.app_spec import drop_defaults, make_deploy_body, read_named_app_spec
from hivemind.cli.specs.container_args import ContainerArgsCommand
from hivemind.cli.specs.manual_change_warning import find_owning_stack, warn_of_manual_change
from hivemind.cli.specs.spec_options import add_spec_options
from hivemind.cli.specs.strategy_options import add_strategy_options, make_strategy_body
from hivemind.cli.specs.unset import unset_fields, unset_option
from hivemind.client import ClientError
from hivemind.client.address import path_part
from hivemind.deploying.older_node_fallbacks import send_with_optional_param
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import (
    extract_and_print_warnings,
    format_yaml,
    print_in_output_format,
    print_sentence_or_fields,
)
lazy from consensus.model.app_spec import AppSpec
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.app_progress import wait_for_replicas
lazy from hivemind.progress.deployment_progress import wait_for_deployment
lazy from hivemind.progress.replication_progress import wait_for_replication
lazy from hivemind.progress.rollout_progress import wait_for_rollback

_COMMAND_FIELDS = ("args", "command", "entrypoint")
"""The spec's list fields that form a single value, and so are never merged item by item."""
_COLUMNS = {
    "REVISION": "number",
    "IMAGE": "image",
    "DIGEST": "digest",
    "CREATED": "created_at",
    "CURRENT": "current",
    "REASON": "summary",
}
_SHOWN_DIGITS = 12
_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for the deployment to finish.")
_timeout = click.option(
    "--timeout", type=DurationType(), default=900.0, show_default=True, help="Time to wait for the deployment."
)


def _fetch_revisions(session: Session, name: str) -> list[dict[str, Any]]:
    """Return the revisions of an app, newest first."""
    if ":" in name or "@" in name:
        advice = "`hivemind image ls` lists images, and `docker history` shows their layers"
        raise click.UsageError(f"expected an app, got the image {name!r}: {advice}")
    path = f"/apps/{path_part(name)}/history"
    revisions: list[dict[str, Any]] = session.ask(lambda client: client.get(path))["revisions"]
    return revisions


def _fetch_current_revision(session: Session, name: str) -> tuple[dict[str, Any], int]:
    """Return an app's newest revision and its current replica count, which revisions do not track."""
    app = session.ask(lambda client: client.get(f"/apps/{path_part(name)}"))
    return _fetch_revisions(session, name)[0], app["replicas"]


def _fetch_revision(session: Session, name: str, number: int) -> dict[str, Any]:
    for revision in _fetch_revisions(session, name):
        if revision["number"] == number:
            return revision
    raise click.UsageError(
        f"app {name!r} has no revision {number}; see `hivemind app history {session.format_name_for_command(name)}`"
    )


@click.command(cls=ContainerArgsCommand)
@click.argument("name")
@add_spec_options
@add_strategy_options
@unset_option
@click.option(
    "--add", is_flag=True, help="Append ports, mounts and other list flags to the app's, instead of replacing them."
)
@_detach
@_timeout
@click.argument("args", nargs=-1)
@pass_session
def update(
    session: Session,
    name: str,
    file: Path | None,
    unset: Sequence[str],
    add: bool,
    detach: bool,
    timeout: float,
    **options: Any,
) -> None:
    """Update an app.

    Flags override the app's current spec, or --file. ARGS after -- replace the command's arguments. The image tag is
    resolved again only with --image or --file. Only --image upgrades a catalog app, or retries an image that was rolled
    back.
    """
    strategy = make_strategy_body(options)
    base = session.run(lambda client: client.app_spec(name)) if file is None else {}
    unset_fields(base, unset, AppSpec, file=file)
    body = make_deploy_body(file, base=base, name=name, **options)
    if add:
        body |= _merge_changed_list_fields(base, body)
    if strategy is not None:
        body["update_strategy"] = strategy
    warn_of_manual_change(body)
    update_app_and_wait(session.with_namespace_of_spec(body), body, detach, timeout, pulls=options["image"] is not None)


def _merge_changed_list_fields(before: Mapping[str, Any], body: Mapping[str, Any]) -> dict[str, Any]:
    """Merge the items of each list field that differs between the specs `before` and `body`.

    Return the merged fields.
    """
    return {
        name: [*before[name], *(item for item in items if item not in before[name])]
        for name, items in body.items()
        if isinstance(items, list) and name not in _COMMAND_FIELDS and before.get(name) and items != before[name]
    }


def update_app_and_wait(
    session: Session, body: dict[str, Any], detach: bool, timeout_s: float, *, pulls: bool = False
) -> None:
    """Update the app to the spec `body`. Prints "unchanged" if the app already had this spec."""
    path = f"/apps/{path_part(body['name'])}"
    before = _fetch_current_revision(session, body["name"])

    def put(**params: str) -> Any:
        return session.ask(lambda client: client.request("PUT", path, body=body, params=params)).data

    answer = extract_and_print_warnings(session.output, send_with_optional_param(put, "pull") if pulls else put())
    outcome = "being updated"
    if not detach:
        message = wait_for_deployment(session, answer["deployment_id"], timeout_s)
        if body.get("database") and not before[0]["spec"].get("database"):
            names = [each["name"] for each in body.get("volumes", ()) if not each.get("per_replica")]
            wait_for_replication(session, names)
        is_unchanged = _fetch_current_revision(session, body["name"]) == before
        answer = {**answer, "message": "unchanged" if is_unchanged else message}
        outcome = "unchanged" if is_unchanged else "updated"
    print_sentence_or_fields(session.output, answer, f"{body['name']} is {outcome}.")


@click.command()
@click.argument("name")
@pass_session
def history(session: Session, name: str) -> None:
    """List an app's revisions, newest first."""
    rows = _fetch_revisions(session, name)
    print_in_output_format(
        session.output, [_add_short_digest(row) for row in rows] if session.output == "table" else rows, _COLUMNS
    )


def _add_short_digest(revision: dict[str, Any]) -> dict[str, Any]:
    """Add the image digest to a revision, in the short form that container engines print.

    Older servers return no `summary` field, so the revision's `reason` is used instead.
    """
    _, _, digits = (revision.get("image_digest") or "").partition(":")
    return {"summary": revision["reason"], **revision, "digest": digits[:_SHOWN_DIGITS]}


@click.command()
@click.argument("name")
@click.argument("old", type=int, required=False)
@click.argument("new", type=int, required=False)
@click.option("--file", "-f", type=click.Path(path_type=Path), help="Compare the app with this file, or - for stdin.")
@pass_session
def diff(session: Session, name: str, old: int | None, new: int | None, file: Path | None) -> None:
    """Show the changes between two revisions (default: the last two), or between an app and a file."""
    if file is not None:
        if old is not None:
            raise click.UsageError("--file is compared with the current revision: expected no numbers")
        print_spec_diff(fetch_current_spec(session, name), "app", read_named_app_spec(file, name), str(file))
        return
    revisions = _fetch_revisions(session, name)
    if old is None and len(revisions) == 1:
        raise click.UsageError(f"app {name!r} has only one revision; --file compares it with a file")
    newest = revisions[0]["number"] if new is None else new
    before = newest - 1 if old is None else old
    specs = [_get_spec_with_mounted_versions(_fetch_revision(session, name, number)) for number in (before, newest)]
    print_spec_diff(specs[0], f"revision {before}", specs[1], f"revision {newest}")


def _get_spec_with_mounted_versions(revision: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec of a revision, with the versions of config files and secrets that its replicas get."""
    versions = {key: revision[key] for key in ("config_versions", "secret_versions") if revision.get(key)}
    return {**drop_defaults(revision["spec"]), **versions}


def print_spec_diff(old: Mapping[str, Any], old_name: str, new: Mapping[str, Any], new_name: str) -> None:
    """Print the changes between two specs, as `diff -u` does."""
    before, after = (format_yaml(drop_defaults(spec)).splitlines() for spec in (old, new))
    for line in difflib.unified_diff(before, after, old_name, new_name, lineterm=""):
        click.echo(line)


def fetch_current_spec(session: Session, name: str) -> dict[str, Any]:
    """Return the app's current spec as a user would write it, without the resolved image digests."""
    spec: dict[str, Any] = session.run(lambda client: client.app_spec(name))
    for container in (spec, *spec.get("init_containers", ()), *spec.get("sidecars", ())):
        for found in ("image_digest", "image_architectures"):
            container.pop(found, None)
    return spec


@click.command()
@click.argument("name")
@pass_session
def export(session: Session, name: str) -> None:
    """Print an app's spec, for `app deploy --file`."""
    click.echo(format_yaml(drop_defaults(fetch_current_spec(session, name))), nl=False)


@click.command()
@click.argument("name")
@_detach
@_timeout
@pass_session
def edit(session: Session, name: str, detach: bool, timeout: float) -> None:
    """Edit an app's spec in $VISUAL, $EDITOR or vi."""
    before = format_yaml(drop_defaults(fetch_current_spec(session, name)))
    with tempfile.NamedTemporaryFile("w", prefix="hivemind-", suffix=".yaml", encoding="utf-8", delete=False) as copy:
        copy.write(before)
    file = Path(copy.name)
    try:
        click.edit(filename=str(file))
        if file.read_text(encoding="utf-8") == before:
            click.echo("unchanged")
        else:
            body = read_named_app_spec(file, name)
            warn_of_manual_change(body)
            update_app_and_wait(session.with_namespace_of_spec(body), body, detach, timeout)
    except click.ClickException, ClientError:
        if file.read_text(encoding="utf-8") != before:
            again = f"`hivemind app update {session.format_name_for_command(name)} --file {file}`"
            print_note(f"The changes are kept: {again} retries them")
            raise
        file.unlink()
        raise
    file.unlink()


@click.command()
@click.argument("name")
@click.option("--to", type=click.IntRange(min=1), help="Revision to restore (default: the previous one).")
@_detach
@_timeout
@pass_session
def rollback(session: Session, name: str, to: int | None, detach: bool, timeout: float) -> None:
    """Roll an app back to an earlier revision. Also ends a deployment in progress."""
    roll_back_app(session, name, to, detach=detach, timeout_s=timeout)


def roll_back_app(session: Session, name: str, to: int | None, *, detach: bool, timeout_s: float) -> None:
    path = f"/apps/{path_part(name)}"

    async def work(client: AsyncRequests) -> Any:
        app = await client.get(path)
        if stack := find_owning_stack(app):
            print_note(f"note: `hivemind rollback {stack} --stack` rolls back all services of its stack together")
        current = app["deployment_id"] if to is None else None
        if current is None:
            return await client.post(f"{path}/rollback", {"to": to})
        return await client.post(f"/deployments/{current}/rollback")

    answer = extract_and_print_warnings(session.output, session.ask(work))
    if not detach and (started := answer.get("deployment_id")):
        answer = {**answer, "message": wait_for_deployment(session, started, timeout_s)}
    elif not detach:
        wait_for_rollback(session, answer["id"], timeout_s)
        wait_for_replicas(session, name, timeout_s)
    print_sentence_or_fields(session.output, answer, f"{name} is {'being ' if detach else ''}rolled back.")

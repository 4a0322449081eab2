"""The ``hivemind catalog`` commands, which install and upgrade stacks from app templates."""

import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.stacks.deploys import (
    add_atomic_option,
    await_deploy_if_requested,
    make_timeout_option,
    warn_if_submission_interrupted,
)
from hivemind.cli.commands.volumes.backup_schedule import add_target_options, apply_backup_target_flags
from hivemind.cli.connection.session import Session, pass_session, pass_session_with_name_output
from hivemind.cli.templates.data_loss import add_yes_option, confirm_if_interactive, may_ask
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_request
from hivemind.client.address import path_part
from hivemind.deploying.older_node_fallbacks import send_with_optional_param
from hivemind.deploying.submission import DeployMode, Send, submit_deploy
from hivemind.progress.deploy_changes import show_changes
from hivemind.terminal.notes_and_exit_codes import print_note, suppress_repeated_warnings, warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from api.stacks.catalog.logo_files import embed_logos
lazy from api.stacks.catalog.template_files import read_templates
lazy from hivemind.client import ApiError

_REQUEST_TIMEOUT_S = 660.0
"""The request timeout. Any request may first have to fetch a repository, for which nodes allow git ten minutes."""
_TEMPLATES = {"TEMPLATE": "id", "CATEGORY": "category", "DESCRIPTION": "description"}
_INSTALLED = {
    "STACK": "name",
    "TEMPLATE": "template",
    "DOMAIN": "domain",
    "OUTDATED": "is_outdated",
    "NEW IMAGES": "new_images",
}
_SOURCES = {"NAME": "name", "URL": "url", "COMMIT": "commit", "LICENCE": "licence", "READ": "read_at"}


@click.group()
def catalog() -> None:
    """Install apps from templates. See `hivemind help catalog`."""


def _send_catalog_request(
    session: Session, method: str, path: str, body: Row | None = None, **params: str | None
) -> Row:
    response = session.ask(
        lambda client: client.request(method, path, body=body, params=params, timeout_s=_REQUEST_TIMEOUT_S)
    )
    return dict(response.data)


def _dry_run_deploy(send: Send, body: Row, mode: DeployMode) -> Row:
    """Return the result of a dry run of an install or upgrade.

    The dry run uses the same `mode` as the real deploy, because the mode affects the result: unfinished rollouts of an
    earlier deploy do not block an atomic deploy.
    """
    return submit_deploy("", lambda fields: send(body | fields | {"dry_run": True}), mode, has_stages=False).response


def _submit_and_wait(
    session: Session, stack: str, send: Send, body: Row, mode: DeployMode, *, has_stages: bool = True
) -> Row:
    """Submit a deploy, and wait for it if `mode` says so. Exits unless it succeeds."""
    with warn_if_submission_interrupted(session, stack):
        submission = submit_deploy(stack, lambda fields: send(body | fields), mode, has_stages=has_stages)
    extract_and_print_warnings(session.output, submission.response)
    return await_deploy_if_requested(session, submission, mode)


def _print_escaped(text: str) -> None:
    """Print text with its control characters escaped, because it may come from an untrusted template."""
    click.echo("\n".join(map(escape_control_characters, text.rstrip("\n").split("\n"))))


def _fetch_catalog_rows(session: Session, path: str, field: str, **params: str | None) -> list[Row]:
    answer = _send_catalog_request(session, "GET", path, None, **params)
    for text in answer.get("warnings", ()):
        warn(escape_control_characters(text))
    return list(answer[field])


@catalog.command()
@click.argument("words", nargs=-1)
@click.option("--category", help="Only templates with this category or tag.")
@click.option("--source", help="Only templates from this source.")
@as_list_command(_TEMPLATES)
def search(session: Session, words: Sequence[str], category: str | None, source: str | None) -> list[Row]:
    """Search template names, descriptions and tags."""
    keyword = " ".join(words) or None
    return _fetch_catalog_rows(
        session, "/catalog/templates", "templates", keyword=keyword, category=category, source=source
    )


@catalog.command()
@click.argument("template")
@pass_session_with_name_output
def info(session: Session, template: str) -> None:
    """Show a template's source, license, images, variables and required node access."""
    source, _, name = template.rpartition("/")
    row = _send_catalog_request(session, "GET", f"/catalog/templates/{path_part(name)}", source=source or None)
    if session.output == "table":
        row["variables"] = {each["name"]: _describe_variable_default(each) for each in row["variables"]}
        row.pop("logo", None)
        row["wants"] = "\n".join(row["wants"])
    print_in_output_format(session.output, row)


def _describe_variable_default(variable: Row) -> str:
    if variable["is_required"] or variable["is_generated"]:
        return "(required)" if variable["is_required"] else "(generated)"
    return str(variable["default"] or "(empty)")


def _summarise_new_images(stack: Row) -> Row:
    if (images := stack.get("new_images")) is None:
        return {**stack, "new_images": "unknown"}
    names = (each["service"] + (" (rolled back)" if each["was_rolled_back"] else "") for each in images)
    return {**stack, "new_images": ", ".join(dict.fromkeys(names)) or "none"}


@catalog.command()
@as_list_command(_INSTALLED, readable=_summarise_new_images)
def ls(session: Session) -> list[Row]:
    """List installed templates, and whether newer templates or images are available."""
    return send_with_optional_param(partial(_fetch_catalog_rows, session, "/catalog/installed", "stacks"), "refresh")


@catalog.command()
@click.argument("stack")
@click.option("--retry", is_flag=True, help="Include images that were rolled back.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the services.")
@add_atomic_option
@make_timeout_option(600.0)
@add_yes_option
@pass_session
def upgrade(
    session: Session, stack: str, retry: bool, dry_run: bool, detach: bool, atomic: bool, timeout: float, yes: bool
) -> None:
    """Upgrade a stack to the newest images of its tags, and roll it back if a service fails.

    Its settings are kept. `catalog install` applies a newer template.
    """
    send, body = partial(_send_catalog_request, session, "POST", "/catalog/upgrade"), {"name": stack, "retry": retry}
    mode = DeployMode.from_flags(detach=detach, atomic=atomic, timeout_s=timeout)
    with suppress_repeated_warnings():
        answer = extract_and_print_warnings(session.output, _dry_run_deploy(send, body, mode))
        for each in answer["images"] if session.output == "table" else ():
            _print_escaped(
                f"{each['service']}: {each['image']} {each['digest'] or 'unknown':.19} -> {each['new_digest']:.19}"
            )
        outcome = "can be upgraded" if answer["images"] else "has nothing to upgrade"
        if answer["images"] and not dry_run:
            confirm_if_interactive(
                "A new version may migrate its data, which a rollback does not undo. Upgrade?", yes=yes
            )
            answer = _submit_and_wait(
                session, stack, send, body | {"revision": answer["revision"]}, mode, has_stages=False
            )
            outcome = "is being upgraded" if detach else "is upgraded"
    if session.output == "table":
        _print_escaped(f"Stack {stack} {outcome}.")
    else:
        print_in_output_format(session.output, answer)


def _read_template_folder(path: Path, *, with_logos: bool = False) -> dict[str, str]:
    try:
        files = read_templates(path)
        return embed_logos(path, files) if with_logos else files
    except OSError as error:
        raise click.UsageError(f"{error.filename}: {error.strerror}") from None


def _parse_variable_assignments(
    context: click.Context, parameter: click.Parameter, pairs: Sequence[str]
) -> dict[str, str]:
    if not all("=" in pair[1:] for pair in pairs):
        raise click.BadParameter("expected NAME=VALUE")
    return {name: value for name, _, value in (pair.partition("=") for pair in pairs)}


def _parse_port_remappings(context: click.Context, parameter: click.Parameter, pairs: Sequence[str]) -> dict[str, int]:
    ports = {}
    for pair in pairs:
        found = re.fullmatch(r"([0-9]{1,5})=([0-9]{1,5})", pair)
        if found is None or not 0 < int(found[2]) < 65536:
            raise click.BadParameter(f"expected OLD=NEW with ports from 1 to 65535, such as 2222=2223, got {pair!r}")
        ports[found[1]] = int(found[2])
    return ports


def _parse_backup_flags(place: str | None, options: dict[str, Any]) -> Row | None:
    if place is None:
        if any(value is not None for value in options.values()):
            raise click.UsageError("the flags for retention, for S3 and --passphrase-file need --backup-to")
        return None
    s3 = re.fullmatch(r"s3://([^/]+)/?(.*)", place)
    if s3 is None and not place.startswith("/"):
        raise click.UsageError(f"--backup-to: expected s3://BUCKET/PREFIX or an absolute directory, got {place!r}")
    where = {"directory": None if s3 else place, "s3_bucket": s3 and s3[1], "s3_prefix": s3 and s3[2]}
    keep = {name: value for name in ("count", "age") if (value := options[f"keep_{name}"]) is not None}
    if keep and options["keep_all"]:
        raise click.UsageError("--keep-all excludes --keep-count and --keep-age")
    return apply_backup_target_flags({"keep": keep} if keep or options["keep_all"] else {}, options | where)


@catalog.command()
@click.argument("template", metavar="NAME_OR_FOLDER")
@click.option("--domain", help="Domain of the app. Other services get subdomains.")
@click.option("--name", help="Name of the stack (default: the template's).")
@click.option(
    "--set",
    "values",
    multiple=True,
    metavar="NAME=VALUE",
    callback=_parse_variable_assignments,
    help="Set a variable (repeatable).",
)
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar="OLD=NEW",
    callback=_parse_port_remappings,
    help="Publish the template's port OLD on node port NEW (repeatable).",
)
@click.option(
    "--protect/--no-protect",
    default=None,
    help="Replicate volumes and PostgreSQL commits to a second node (default: once there are three nodes).",
)
@click.option(
    "--durable-responses/--no-durable-responses",
    default=None,
    help="Lose no acknowledged HTTP write in a failover. Each write waits for replication, typically under 0.5 s.",
)
@click.option("--backup-to", metavar="PLACE", help="Back up each volume daily to s3://BUCKET/PREFIX or a directory.")
@click.option("--keep-count", type=click.IntRange(min=1), help="Number of backups to keep (default: 7).")
@click.option("--keep-age", help="Delete backups older than this, such as 30d; the newest three are kept.")
@click.option("--keep-all", is_flag=True, default=None, help="Never delete backups.")
@add_target_options
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the services.")
@add_atomic_option
@make_timeout_option(600.0)
@add_yes_option
@pass_session
def install(
    session: Session,
    template: str,
    domain: str | None,
    name: str | None,
    values: dict[str, str],
    ports: dict[str, int],
    protect: bool | None,
    durable_responses: bool | None,
    backup_to: str | None,
    dry_run: bool,
    detach: bool,
    atomic: bool,
    timeout: float,
    yes: bool,
    **target_options: Any,
) -> None:
    """Install a template as a stack, or update the stack to the newest template.

    An update keeps the passwords, running images, earlier flags and your edits to the files. A path starting with . or
    / is a local template: a Coolify file or a Dokploy directory.
    """
    # A bare name refers to the catalog's template even if a local folder has the same name, such as an export of its
    # stack.
    is_local = template.startswith((".", "/")) or template.endswith((".yaml", ".yml"))
    is_local = is_local or Path(template, "template.toml").is_file()
    body: Row = {"template_files": _read_template_folder(Path(template))} if is_local else {"template": template}
    body |= {"name": name, "domain": domain, "values": values, "protect": protect}
    # Send these fields only if set, because older nodes reject them.
    body |= {} if durable_responses is None else {"durable_responses": durable_responses}
    body |= {"ports": ports} if ports else {}
    body["backups"] = _parse_backup_flags(backup_to, target_options)
    send = partial(_send_catalog_request, session, "POST", "/catalog/install")
    mode = DeployMode.from_flags(detach=detach, atomic=atomic, timeout_s=timeout)
    while (plan := _dry_run_deploy(send, body, mode))["missing"]:
        _prompt_for_variables(plan["missing"], body, yes=yes)
    with suppress_repeated_warnings():
        if dry_run or session.output == "table":
            _show_install_plan(session, plan)
        if dry_run:
            return
        confirm_if_interactive("Continue?", yes=yes)
        answer = _submit_and_wait(session, plan["name"], send, body | {"revision": plan["revision"]}, mode)
    _show_install_result(session, answer, has_waited=not detach)


def _prompt_for_variables(missing: Sequence[Row], body: Row, *, yes: bool) -> None:
    """Prompt for the `missing` variables, and add their values to `body`.

    Raises click.UsageError if prompting is not possible.
    """
    names = [escape_control_characters(each["name"]) for each in missing]
    if not may_ask(yes=yes):
        flags = ("--domain DOMAIN" if name == "domain" else f"--set {name}=VALUE" for name in names)
        raise click.UsageError(f"the template needs {', '.join(flags)}")
    for name, variable in zip(names, missing, strict=True):
        answer = click.prompt("Domain" if name == "domain" else name, hide_input=variable["is_secret"], err=True)
        (body if name == "domain" else body["values"])[variable["name"]] = answer


def _show_install_plan(session: Session, plan: Row) -> None:
    if session.output != "table":
        print_in_output_format(session.output, plan)
        return
    template = plan["template"]
    _print_escaped(
        f"Stack {plan['name']} from template {template['id']} (licence: {template['licence'] or 'not stated'})"
    )
    click.echo()
    show_changes(session, plan)
    addresses = [f"It is served at {', '.join(plan['addresses'])}."] if plan["addresses"] else []
    for text in filter(None, (plan["diff"], "\n".join([*addresses, *plan["wants"], *plan["protection"]]))):
        _print_escaped(f"\n{text}")
    for text in plan["warnings"]:
        warn(escape_control_characters(text))


def _show_install_result(session: Session, answer: Row, *, has_waited: bool) -> None:
    if session.output != "table":
        print_in_output_format(session.output, answer)
        return
    if answer["instructions"]:
        _print_escaped(f"\nThe template's author writes:\n{answer['instructions']}")
    _print_escaped(f"\nStack {answer['name']} {'is running' if has_waited else 'is starting'}.")
    for address in answer["addresses"]:
        _print_escaped(f"  {address}")
    for login in answer["logins"]:
        _print_escaped(f"  {login['name']}: {login['value'] or '(needs the permission secrets:read)'}")
    if answer["addresses"] and not answer["logins"]:
        manual = answer["template"]["website"] or "the app's manual"
        _print_escaped(f"The template specifies no login: see {manual}.")
        _print_escaped(
            "Log in now: many apps have a well-known default password, or make their first visitor the admin."
        )


@catalog.group()
def source() -> None:
    """Manage template sources."""


@source.command("ls")
@as_list_command(_SOURCES, readable=lambda row: {**row, "commit": row["commit"][:7]})
def list_sources(session: Session) -> list[Row]:
    """List sources in lookup order."""
    return _fetch_catalog_rows(session, "/catalog/sources", "sources")


def _put_source(session: Session, name: str, body: Row) -> None:
    answer = _send_catalog_request(session, "PUT", f"/catalog/sources/{path_part(name)}", body)
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


@source.command()
@click.argument("name")
@click.argument("place", metavar="URL_OR_FOLDER", required=False)
@click.option("--branch", help="Git branch (default: the repository's default branch).")
@click.option("--repository-secret", help="Secret with an access token for a private repository.")
@pass_session
def add(session: Session, name: str, place: str | None, branch: str | None, repository_secret: str | None) -> None:
    """Add a git repository or local directory as a source, or replace the source NAME.

    Without URL_OR_FOLDER, restores a removed public source.
    """
    is_url = place is None or re.match(r"\w+://|[\w.-]+@[\w.-]+:", place)
    body = {"url": place} if is_url else {"template_files": _read_template_folder(Path(place or ""), with_logos=True)}
    _put_source(session, name, {**body, "branch": branch, "repository_secret": repository_secret})


@source.command()
@click.argument("names", nargs=-1, metavar="[NAME]...")
@pass_session
def update(session: Session, names: Sequence[str]) -> None:
    """Update sources (default: all repositories) to their newest commits. Stacks do not change."""
    has_failed = False
    for name in names or [
        each["name"] for each in _fetch_catalog_rows(session, "/catalog/sources", "sources") if each["url"]
    ]:
        try:
            _put_source(session, name, {})
        except ApiError as error:
            if error.status != 400:
                raise
            has_failed = True
            print_note(f"error: source {name} was not updated: {escape_control_characters(error.message)}")
    for stack in _fetch_catalog_rows(session, "/catalog/installed", "stacks"):
        if stack["is_outdated"]:
            command = f"hivemind catalog install {stack['template']} --name {stack['name']}"
            print_note(
                escape_control_characters(
                    f"Stack {stack['name']} has a newer template: `{command}` shows what changes."
                )
            )
    if has_failed:
        raise SystemExit(1)


add_request(source, "rm", "DELETE", "/catalog/sources/{name}", "Remove a source. Stacks installed from it are kept.")

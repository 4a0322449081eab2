"""The ``hivemind stack previews`` commands, which manage preview environments for pull requests."""

from typing import Any

import click
from msgspec.structs import replace
lazy import msgspec

from hivemind.cli.commands.access.tenant import add_quota_options, make_quota_fields
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.specs.app_spec import get_mapping_field, pick_given_options
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.cli.templates.list_view import as_list_command
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.model.preview import DEFAULT_QUOTAS

_COLUMNS = {
    "NUMBER": "number",
    "NAME": "name",
    "STATUS": "status",
    "COMMIT": "commit_hash",
    "URLS": "urls",
    "TITLE": "title",
    "MESSAGE": "message",
}


@click.group()
def previews() -> None:
    """Manage preview environments: a copy of a stack for each pull request."""


@previews.command("ls")
@click.argument("name")
@as_list_command(_COLUMNS, readable=lambda row: {**row, "commit_hash": row["commit_hash"][:10]})
def list_previews(session: Session, name: str) -> list[dict[str, Any]]:
    """List a stack's previews, newest pull request first."""
    return fetch_all_rows(session, f"/stacks/{path_part(name)}/previews", "previews")


@previews.command()
@click.argument("name")
@click.option("--domain", help="Previews get subdomains of it, such as shop-pr-7.DOMAIN.")
@click.option("--app", metavar="SERVICE", help="Service that gets the subdomain (default: the first with a domain).")
@click.option("--limit", type=int, help="Maximum number of previews (default: 5).")
@click.option("--lifetime", metavar="TIME", help="Lifetime of a preview after its latest commit (default: 7d).")
@click.option("--forks/--no-forks", default=None, help="Create previews for pull requests from forks (default: no).")
@click.option("--isolated/--no-isolated", default=None, help="Isolate previews from other apps (default: yes).")
@click.option("--file", "-f", "files", multiple=True, help="File to use instead of the stack's (repeatable).")
@click.option("--profile", "profiles", multiple=True, help="Profile to use instead of the stack's (repeatable).")
@click.option(
    "--variable", "variables", multiple=True, metavar="KEY=VALUE", help="Set a variable; KEY- removes it (repeatable)."
)
@click.option("--variables-secret", metavar="NAME", help="Secret with variables in .env format.")
@add_quota_options
@pass_session
def enable(session: Session, name: str, **options: Any) -> None:
    """Enable previews, or change their settings. A preview's volumes are deleted with it."""
    settings = _fetch_pipeline_settings(session, name)
    wanted = _apply_preview_flags(get_mapping_field(settings["stack_config"], "previews"), options)
    if "domain" not in wanted:
        raise click.UsageError("--domain is required: the stack has no previews yet")
    _save_preview_settings(session, name, settings, wanted)
    print_in_output_format(
        session.output, {"name": name, "message": f"Pull requests get previews below {wanted['domain']}"}
    )
    print_note(
        f"note: the repository's webhook must send pull requests, and *.{wanted['domain']} must resolve to the nodes"
    )


def _apply_preview_flags(before: dict[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    """Return the preview settings `before` with the given options applied. An empty string removes a setting."""
    plain = ("domain", "app", "limit", "lifetime", "forks", "isolated", "variables_secret")
    wanted = {**before, **pick_given_options(options, plain), "variables": dict(get_mapping_field(before, "variables"))}
    wanted |= {field: list(filter(None, options[field])) for field in ("files", "profiles") if options[field]}
    for text in options["variables"]:
        if text.endswith("-") and "=" not in text:
            wanted["variables"].pop(text[:-1], None)
        else:
            wanted["variables"].update([parse_key_value("--variable", text)])
    if quotas := make_quota_fields(options):
        wanted["quotas"] = {**before.get("quotas", msgspec.to_builtins(DEFAULT_QUOTAS)), **quotas}
    return {field: value for field, value in wanted.items() if value not in ("", None)}


@previews.command()
@click.argument("name")
@add_ignored_yes_option
@pass_session
def disable(session: Session, name: str) -> None:
    """Disable previews, and delete the existing ones with their volumes."""
    _save_preview_settings(session, name, _fetch_pipeline_settings(session, name), None)
    print_note(f"The previews of stack {name} are being deleted, with the data of their volumes.")
    print_in_output_format(session.output, {"name": name, "message": "Previews turned off"})


@previews.command("rm")
@click.argument("name")
@click.argument("number", type=int)
@add_ignored_yes_option
@pass_session
def remove(session: Session, name: str, number: int) -> None:
    """Delete a pull request's preview and its volumes. The next commit recreates it."""
    answer = session.ask(lambda client: client.request("DELETE", f"/stacks/{path_part(name)}/previews/{number}"))
    print_note(f"Preview {number} of stack {name} is being deleted, with the data of its volumes.")
    print_in_output_format(session.output, answer.data)


def _fetch_pipeline_settings(session: Session, name: str) -> dict[str, Any]:
    """Return the settings of the stack's pipeline."""
    if session.ask(lambda client: client.get(f"/stacks/{path_part(name)}")).get("source") is None:
        raise click.ClickException(f"stack {name!r} follows no repository: deploy it with --repository first")
    return dict(replace(session, namespace=name).ask(lambda client: client.get(f"/cicd/pipelines/{path_part(name)}")))


def _save_preview_settings(
    session: Session, name: str, settings: dict[str, Any], wanted: dict[str, Any] | None
) -> None:
    """Save the preview settings in the stack's pipeline.

    Updating the stack's source instead would deploy the stack, and so undo a rollback.
    """
    body = {**settings, "stack_config": {**settings["stack_config"], "previews": wanted}}
    replace(session, namespace=name).ask(lambda client: client.put(f"/cicd/pipelines/{path_part(name)}", body))

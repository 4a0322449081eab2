"""The ``hivemind rollback`` command, which undoes the last change to a stack, or rolls back a single app."""

from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.commands.stacks.deploys import await_deploy_if_requested, warn_if_submission_interrupted
from hivemind.cli.commands.stacks.keep_secrets import keep_secrets_option, post_rollback
from hivemind.cli.compat.translation_rules import strip_kubectl_kind
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.data_loss import add_yes_option, may_ask
from hivemind.client.address import path_part
from hivemind.client.error_text import is_unknown_path
from hivemind.client.errors import ApiError
from hivemind.deploying.compose_files import resolve_stack_name
from hivemind.deploying.submission import DeployMode, SubmittedDeploy
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.commands.apps.update import roll_back_app


@click.command()
@click.argument("names", nargs=-1, required=True, metavar="STACK")
@click.option(
    "--to", type=click.IntRange(min=1), metavar="N", help="Return to this deploy from `stack history --all` instead."
)
@click.option("--stack", "is_stack", is_flag=True, help="Roll back the stack, even if an app has the same name.")
@click.option("--dry-run", is_flag=True, help="Only show what would change.")
@keep_secrets_option
@add_yes_option
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the deploy.")
@click.option("--timeout", type=DurationType(), default=900.0, show_default=True, help="Time to wait for the deploy.")
@pass_session
def rollback(
    session: Session,
    names: Sequence[str],
    to: int | None,
    is_stack: bool,
    dry_run: bool,
    keep_secrets: bool,
    yes: bool,
    detach: bool,
    timeout: float,
) -> None:
    """Undo the last change of a stack's code or settings, without a build.

    Added databases, volumes, domains and their guards stay, and so does all data. A second rollback undoes the first.
    Secrets return to their earlier values, unless you add --keep-secrets.

    If an app has this name, the command is short for `hivemind app rollback`, unless you add --stack.
    """
    name, *others = strip_kubectl_kind(names)
    if others:
        raise click.UsageError(f"expected one stack, got {len(names)} names; --to N chooses a deploy")
    has_kind = name != names[0]
    if is_stack or not (has_kind or _refers_to_app(session, name)):
        _roll_back_stack(
            session,
            resolve_stack_name(name),
            to,
            dry_run=dry_run,
            keep_secrets=keep_secrets,
            yes=yes,
            detach=detach,
            timeout_s=timeout,
        )
    elif dry_run or keep_secrets:
        flag = "--dry-run" if dry_run else "--keep-secrets"
        raise click.UsageError(f"{flag} is for stacks, but {name!r} is an app; add --stack for a stack of that name")
    else:
        roll_back_app(session, name, to, detach=detach, timeout_s=timeout)


def _refers_to_app(session: Session, name: str) -> bool:
    """Return whether `name` should be treated as an app rather than a stack.

    It is an app unless only a stack has that name. Apps take precedence because this command was originally only for
    apps.
    """
    if name == ".":
        return False
    if "/" in name or not _resource_exists(session, f"/stacks/{path_part(name)}"):
        return True
    if is_app := _resource_exists(session, f"/apps/{path_part(name)}"):
        print_note(f"note: this rolls back only the app {name}; `hivemind rollback {name} --stack` is for the stack")
    return is_app


def _resource_exists(session: Session, path: str) -> bool:
    """Return whether the resource at `path` exists.

    A name that is ambiguous across namespaces counts as existing, so that the app's command reports the ambiguity.
    """
    try:
        session.ask(lambda client: client.get(path))
    except ApiError as error:
        if error.status not in (400, 403, 404, 409):
            raise
        return error.status == 409
    return True


def _roll_back_stack(
    session: Session,
    stack: str,
    to: int | None,
    *,
    dry_run: bool,
    keep_secrets: bool,
    yes: bool,
    detach: bool,
    timeout_s: float,
) -> None:
    def post(*, dry_run: bool) -> dict[str, Any]:
        body = {"deploy": to, "dry_run": dry_run, "timeout": timeout_s}
        try:
            return post_rollback(session, f"/stacks/{path_part(stack)}/undo", body, keep_secrets=keep_secrets)
        except ApiError as error:
            if is_unknown_path(error):
                error.args = (f"this needs version 0.8.0 on the nodes; use `hivemind stack rollback {stack}`",)
            raise

    is_shown = False
    if to is None and not dry_run and may_ask(yes=yes) and (plan := post(dry_run=True))["skips"]:
        # Confirm first, because the user may have meant the newest change, which a rollback keeps.
        _print_rollback_plan(plan, keep_secrets=keep_secrets)
        click.confirm("Continue?", abort=True, err=True)
        is_shown = True
    with warn_if_submission_interrupted(session, stack):
        response = post(dry_run=dry_run)
    if not is_shown:
        _print_rollback_plan(response, keep_secrets=keep_secrets)
    if response["deploy"] is not None:
        response = await_deploy_if_requested(
            session, SubmittedDeploy(stack, response), DeployMode(watched=not detach, timeout_s=timeout_s)
        )
    if session.output != "table":
        print_in_output_format(session.output, response)
    elif dry_run:
        click.echo("Nothing was changed.")
    else:
        click.echo(f"Stack {stack} is {'being ' * detach}rolled back to deploy {response['restores']}.")


def _print_rollback_plan(plan: dict[str, Any], *, keep_secrets: bool) -> None:
    print_note(plan["undoes"])
    if skips := ", ".join(map(str, plan["skips"])):
        print_note(
            f"Newer deploys ({skips}) have changed only what a rollback keeps. To undo those, use `database add` or"
            " `database rm`, `unset` for volumes, and `domain rm`."
            + " For secrets, omit --keep-secrets."
            * keep_secrets
        )
    for heading, lines in (("Changes", plan["changes"]), ("Keeps", plan["keeps"])):
        for line in (f"{heading}:", *(f"  {each}" for each in lines)) if lines else ():
            print_note(line)
    for text in plan["warnings"]:
        warn(text)

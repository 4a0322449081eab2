"""The ``hivemind stack wait``, ``cancel``, ``history`` and ``rollback`` commands, for a stack's deploys."""

import math
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import click

from hivemind.cli.commands.backups.clones import roll_back_stack_with_data
from hivemind.cli.commands.backups.status import warn_of_unprotected_data
from hivemind.cli.commands.stacks import git
from hivemind.cli.commands.stacks.git_builds import fetch_newest_build, wait_for_build
from hivemind.cli.commands.stacks.keep_secrets import keep_secrets_option, post_rollback
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.backup_options import point_option
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.data_loss import add_yes_option
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.client.address import path_part
from hivemind.client.errors import ServerUnreachable
from hivemind.deploying.compose_files import resolve_stack_name
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.deploy_status import make_deploys_api_path
from hivemind.deploying.events import Report
from hivemind.deploying.submission import DeployMode, Response, SubmittedDeploy
from hivemind.progress.deploy_changes import show_changes
from hivemind.progress.events import print_event
from hivemind.terminal.notes_and_exit_codes import print_note, warn
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.progress.build_steps import collapse_build_output
lazy from hivemind.progress.replication_progress import list_volumes_to_await_replication, wait_for_replication
lazy from hivemind.progress.stack_progress import (
    exit_if_deploy_unsuccessful,
    follow_deploy,
    print_result_and_require_success,
    print_stack_urls,
    wait_for_submitted_deploy,
)
lazy from hivemind.terminal.status_lines import can_stderr_redraw_lines

_SHORT_HASH = 10
_MAX_LISTED_CHANGES = 4
_COLUMNS = {
    "DEPLOY": "number",
    "STATUS": "status",
    "CURRENT": "current",
    "AUTHOR": "author",
    "STARTED": "created_at",
    "SOURCE": "origin",
    "CHANGES": "summary",
    "MESSAGE": "message",
}
_GIT_COLUMNS = {
    "COMMIT": "commit_hash",
    "STATUS": "status",
    "CURRENT": "current",
    "REASON": "reason",
    "TEXT": "commit_message",
    "AUTHOR": "author",
    "STARTED": "start_time",
    "RUN": "id",
    "MESSAGE": "message",
    "DEPLOY": "deploy",
    "CHANGES": "summary",
}
_ALL_COLUMNS = {
    "NUMBER": "number",
    "KIND": "kind",
    "STATUS": "status",
    "CURRENT": "current",
    "AUTHOR": "author",
    "STARTED": "created_at",
    "SOURCE": "title",
    "CHANGES": "summary",
    "MESSAGE": "message",
}
_RUN_STATUSES = {"succeeded": "success", "rolled_back": "failed", "failed": "failed", "superseded": "canceled"}
"""Maps the final status of a deploy to the equivalent status of a pipeline run."""

add_atomic_option = click.option(
    "--atomic",
    is_flag=True,
    help="With --detach: keep old services until the new ones serve, and roll back on failure.",
)
_add_number_option = click.option(
    "--deploy", "number", type=click.IntRange(min=1), metavar="N", help="Deploy number (default: the newest)."
)


def make_timeout_option(default_s: float = 300.0) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    text = "Stop waiting after this time without progress. The deploy continues."
    return click.option("--timeout", type=DurationType(), default=default_s, show_default=True, help=text)


@contextmanager
def warn_if_submission_interrupted(session: Session, stack: str) -> Iterator[None]:
    """Wrap a deploy submission. If it is interrupted or disconnected, say that the deploy may still be running."""
    try:
        yield
    except (KeyboardInterrupt, ServerUnreachable) as error:
        if isinstance(error, ServerUnreachable) and error.refused and not _has_reached_server(session):
            raise
        print_note(
            f"If the cluster has accepted the deploy, it continues: `hivemind stack history {stack}` shows that,"
            f" `hivemind stack wait {stack}` watches it, and `hivemind stack cancel {stack}` cancels it."
        )
        raise


def report_build_progress() -> AbstractContextManager[Report]:
    """Return a context with the `Report` for a deploy of local files. At a terminal, its build output collapses."""
    if not sys.stderr.isatty():
        return nullcontext(print_event)
    return collapse_build_output()


def _has_reached_server(session: Session) -> bool:
    return any(continuity.server is not None for _, continuity in session.contacts.values())


def await_deploy_if_requested(session: Session, submission: SubmittedDeploy, mode: DeployMode) -> Response:
    """Wait for a deploy if `mode` says so, and return the response to print. Exits unless the deploy succeeds."""
    if not mode.watched:
        if mode.atomic:
            command = f"hivemind stack wait {submission.stack} --deploy {submission.number}"
            print_note(f"Submitted deploy {submission.number}. `{command}` waits for its result.")
        return submission.merge_deferred_changes() if session.output == "table" else submission.response
    with exit_if_deploy_unsuccessful():
        deploy = wait_for_submitted_deploy(session, submission, math.inf if mode.timeout_s is None else mode.timeout_s)
    response = submission.merge_deferred_changes()
    adds_database = deploy is not None and any("database" in each.fields for each in deploy.changes)
    volumes = list_volumes_to_await_replication(response["objects"], adds_database=adds_database)
    wait_for_replication(session.with_namespace(submission.stack), volumes)
    if submission.number is not None and session.output == "table":
        warn_of_unprotected_data(session, submission.stack)
    return response


def show_deploy_changes(session: Session, response: Response, mode: DeployMode) -> None:
    """Print the changes of a deploy, unless the status lines at a terminal have already shown them."""
    is_watched = mode.watched and response.get("deploy") is not None
    if not (is_watched and session.output == "table" and sys.stdout.isatty() and can_stderr_redraw_lines()):
        show_changes(session, response)


def describe_unsuccessful_last_deploy(stack: Mapping[str, Any]) -> str | None:
    """Describe a stack's unfinished or failed last deploy in one line, or return None.

    Used for servers before 0.7.0, whose stacks have no `summary`.
    """
    deploy = stack.get("last_deploy")
    if deploy is None or deploy["status"] == "succeeded":
        return None
    return ": ".join(
        filter(None, (f"deploy {deploy['number']} {deploy['status'].replace('_', ' ')}", deploy["message"]))
    )


def _fetch_stack(session: Session, name: str) -> dict[str, Any]:
    return dict(session.ask(lambda client: client.get(f"/stacks/{path_part(name)}")))


def _fetch_newest_deploy_number(session: Session, name: str) -> int:
    """Return the number of a stack's newest deploy. Raises click.ClickException if it has none."""
    if (deploy := _fetch_stack(session, name).get("last_deploy")) is None:
        raise _make_no_deploys_error(name)
    return int(deploy["number"])


def _make_no_deploys_error(name: str) -> click.ClickException:
    return click.ClickException(
        f"stack {name!r} has no recorded deploys: they are recorded once all nodes run version 0.6.0. For a single"
        f" service, use `hivemind app history`, `hivemind wait` or `hivemind app rollback`, with -n {name}"
    )


def _show_deploy_as_json_or_yaml(session: Session, name: str, number: int) -> None:
    """Print a deploy in JSON or YAML output. In table output, its result has already been printed."""
    if session.output != "table":
        print_in_output_format(
            session.output, session.ask(lambda client: client.get(make_deploys_api_path(name, number)))
        )


@click.command()
@click.argument("name", required=False)
@_add_number_option
@make_timeout_option()
@pass_session
def wait(session: Session, name: str | None, number: int | None, timeout: float) -> None:
    """Wait for a deploy, and exit 0 if it succeeds.

    NAME defaults to the current compose project.
    """
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    if not number:
        wait_for_build(session, name, timeout)
    own, number = session.with_namespace(name), number or _fetch_newest_deploy_number(session, name)
    with exit_if_deploy_unsuccessful():
        deploy = follow_deploy(own, name, number, timeout)
        _show_deploy_as_json_or_yaml(session, name, number)
        print_result_and_require_success(name, deploy)
    print_stack_urls(own, name)


@click.command()
@click.argument("name", required=False)
@_add_number_option
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the rollback.")
@make_timeout_option()
@pass_session
def cancel(session: Session, name: str | None, number: int | None, detach: bool, timeout: float) -> None:
    """Cancel an unfinished deploy, and roll the stack back. A running migration finishes first.

    A first deploy, or one with --detach but without --atomic, is not rolled back. NAME defaults to the current compose
    project.
    """
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    if not number and (build := fetch_newest_build(session, name)) is not None and not build["is_final"]:
        raise click.ClickException(
            f"stack {name} is being built; to cancel that, run `hivemind pipeline cancel {name} -n {name}`"
        )
    own, number = session.with_namespace(name), number or _fetch_newest_deploy_number(session, name)
    canceled = session.ask(lambda client: client.post(f"{make_deploys_api_path(name, number)}/cancel"))
    if canceled["status"] == "failed":
        print_note(f"Deploy {number} of stack {name} has ended without a rollback: {canceled['message']}")
    elif detach:
        print_note(f"Canceled deploy {number}. `hivemind stack wait {name} --deploy {number}` watches the rollback.")
    else:
        with exit_if_deploy_unsuccessful():
            if (deploy := follow_deploy(own, name, number, timeout)).status != "rolled_back":
                print_result_and_require_success(name, deploy)
        print_note(f"Rolled back stack {name} to the previous deploy.")
    _show_deploy_as_json_or_yaml(session, name, number)


def _summarise_changes(changes: Sequence[Row]) -> str:
    """Summarize a deploy's changes, as in ``update web (image, env), delete cron``."""

    def describe(change: Row) -> str:
        name = change["name"] if change["kind"] in ("app", "job") else f"{change['kind']} {change['name']}"
        return f"{change['change']} {name}" + (f" ({', '.join(change['fields'])})" if change["fields"] else "")

    texts = [describe(each) for each in changes if each["change"] != "none"]
    more = f" and {len(texts) - _MAX_LISTED_CHANGES} more" if len(texts) > _MAX_LISTED_CHANGES else ""
    return ", ".join(texts[:_MAX_LISTED_CHANGES]) + more


def _describe_deploy_source(source: Row) -> str:
    if source.get("settings"):
        return ", ".join(source["settings"])
    if source["kind"] == "rollback":
        return f"rollback to {source['rollback_to']}" if source["rollback_to"] else "rollback"
    return " ".join(filter(None, (source["kind"], source["template"], (source["commit"] or "")[:_SHORT_HASH])))


def _format_history_row(row: Row) -> Row:
    texts = {"origin": _describe_deploy_source(row["source"])} if "source" in row else {}
    if "commit_hash" in row:
        texts["commit_hash"] = (row["commit_hash"] or "")[:_SHORT_HASH]
    texts |= {"current": "*" if row["current"] else "", "message": (row["message"] or "").partition("\n")[0]}
    return {**row, **texts, "summary": _summarise_changes(row["changes"])}


def _merge_runs_and_deploys(runs: Sequence[Row], deploys: Sequence[Row], others: Sequence[Row]) -> list[Row]:
    """Return the history rows of a git stack.

    There is a row for each pipeline run, with the number and changes of the run's deploy. There is also a row for each
    deploy in `others`, which no pipeline run started.
    """
    by_run = {each["source"]["run_id"]: each for each in reversed(deploys)}
    rows = [
        {
            **run,
            "deploy": by_run.get(run["id"], {}).get("number"),
            "changes": by_run.get(run["id"], {}).get("changes", []),
        }
        for run in runs
    ]
    blank = dict.fromkeys([*_GIT_COLUMNS.values(), *(runs[0] if runs else ())])
    del blank["summary"]
    for deploy in others:
        row = blank | {key: deploy[key] for key in ("author", "message", "changes")}
        row |= {"start_time": deploy["created_at"], "end_time": deploy["finished_at"], "deploy": deploy["number"]}
        row |= {
            "status": _RUN_STATUSES.get(deploy["status"], "running"),
            "reason": _describe_deploy_source(deploy["source"]),
        }
        row["commit_hash"] = deploy["source"]["commit"] if deploy["source"].get("settings") else None
        rows.insert(sum(each["start_time"] >= row["start_time"] for each in rows), row)
    current = next((row for row in rows if row["status"] == "success"), None)
    good = [each for each in deploys if each["status"] == "succeeded"]
    if good and not good[0]["current"]:
        restored = [each["number"] for each in good if each["current"]]
        current = next((row for row in rows if row["deploy"] in restored), None)
    installed = next((each for each in good if each["current"] and each["source"]["commit"]), None)
    if installed is not None and (current is None or current["deploy"] != installed["number"]):
        # An exact rollback or a settings change has no run, so mark the run with the same commit as current.
        commit = installed["source"]["commit"]
        same = [row for row in rows if row["commit_hash"] == commit]
        current = next((row for row in same if row["status"] == "success"), same[0] if same else None)
    return [{**row, "current": row is current} for row in rows]


def _choose_history_columns(rows: Sequence[Row]) -> Mapping[str, str]:
    fields = rows[0] if rows else {}
    return _GIT_COLUMNS if "commit_hash" in fields else _ALL_COLUMNS if "title" in fields else _COLUMNS


@click.command()
@click.argument("name", required=False)
@click.option("--manual", is_flag=True, help="For a git stack: also list deploys not made by a run.")
@as_list_command(_COLUMNS, readable=_format_history_row, fit_columns=_choose_history_columns)
def history(session: Session, name: str | None, manual: bool) -> list[Row]:
    """List a stack's deploys, newest first: who, when, what changed, and the result.

    With --all, deploys, failed builds, rollbacks and restores are one list, and `stack logs --entry` shows the log of
    each. Otherwise, a git stack lists its runs, and in a table also its settings changes. NAME defaults to the current
    compose project.
    """
    name = resolve_stack_name(name or session.flagged_namespace or ".")
    own, stack = session.with_namespace(name), _fetch_stack(session, name)
    params = click.get_current_context().params
    if params["all"] and stack.get("summary") is not None:
        return fetch_all_rows(own, f"/stacks/{path_part(name)}/history", "entries")
    deploys = fetch_all_rows(own, make_deploys_api_path(name), "deploys") if stack.get("last_deploy") else []
    if stack.get("source") is not None:
        # Scripts expect only runs in this list.
        is_table = session.output == "table" and not (params["quiet"] or params["template"])
        others = [each for each in deploys if each["source"]["run_id"] is None]
        shown = [each for each in others if manual or (is_table and each["source"].get("settings"))]
        if len(shown) < len(others) and session.output == "table":
            print_note("note: the stack also has deploys that no run made; --all or --manual lists them")
        return _merge_runs_and_deploys(
            fetch_all_rows(own, f"/cicd/pipelines/{path_part(name)}/runs", "runs"), deploys, shown
        )
    if not deploys:
        raise _make_no_deploys_error(name)
    return deploys


@click.command()
@click.argument("name")
@click.argument("commit", required=False)
@click.option(
    "--to", "number", type=click.IntRange(min=1), metavar="N", help="Roll back to this deploy from `stack history`."
)
@click.option(
    "--exact", is_flag=True, help="With --to: restore a git deploy's images and variables, without git or a build."
)
@keep_secrets_option
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the deploy.")
@make_timeout_option()
@click.option(
    "--with-data", is_flag=True, help="Also restore the data from before the deploy, discarding later writes."
)
@click.option("--partial", "is_partial", is_flag=True, help="With --with-data: skip volumes without a snapshot.")
@point_option
@click.option("--dry-run", is_flag=True, help="With --with-data: only show what would change.")
@add_yes_option
@pass_session
def rollback(
    session: Session,
    name: str,
    commit: str | None,
    number: int | None,
    exact: bool,
    keep_secrets: bool,
    detach: bool,
    timeout: float,
    with_data: bool,
    is_partial: bool,
    point: str | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Roll a stack back to its previous deploy, or to an earlier one.

    A second rollback undoes the first. A git stack redeploys an earlier COMMIT (default: the previous one) with the
    current variables, until the next push. --to N --exact also restores its variables. --keep-secrets
    restores the commit's deploy as --exact does, but not its secrets.

    Volume data is kept, unless you add --with-data to undo a migration too. `backup undo` reverses that.

    To undo the last change of code or settings in any stack, use `hivemind rollback STACK`.
    """
    if exact and number is None:
        raise click.UsageError(f"--exact needs --to N; `hivemind stack history {name} --all` lists the deploys")
    if with_data and commit is not None:
        raise click.UsageError("expected --to N instead of COMMIT with --with-data; `stack history` lists both")
    if with_data and keep_secrets:
        raise click.UsageError(
            "--keep-secrets cannot be combined with --with-data, because the earlier data may need its passwords and"
            " keys; set the secrets again afterwards"
        )
    if with_data:
        choice = {"to": number, "point": point, "partial": is_partial}
        roll_back_stack_with_data(session, name, choice, dry_run=dry_run, detach=detach, yes=yes)
        return
    if is_partial or point is not None or dry_run:
        raise click.UsageError("--partial, --point and --dry-run need --with-data")
    if commit is not None and number is not None:
        raise click.UsageError("give either COMMIT or --to")
    print_note(f"note: `hivemind rollback {name} --stack` undoes the last change, of code or settings")
    stack = {} if commit is not None else _fetch_stack(session, name)
    if number is not None and stack.get("last_deploy") is None:
        raise _make_no_deploys_error(name)
    if keep_secrets and number is None and (commit is not None or stack.get("source") is not None):
        # A new build would read the secrets in the commit's files.
        number, commit = _find_deploy_of_commit(session, name, commit), None
    if number is not None and stack.get("source") is not None and not (exact or keep_secrets):
        commit = session.ask(lambda client: client.get(make_deploys_api_path(name, number)))["source"]["commit"]
    if commit is not None or (number is None and stack.get("source") is not None):
        # Older servers, which return no `summary`, do not accept the deploy number.
        git.roll_back_to_commit(session, name, commit, number if stack.get("summary") else None, detach=detach)
        return
    path, body = f"/stacks/{path_part(name)}/revert", None
    if number is not None:
        path, body = f"{make_deploys_api_path(name, number)}/redeploy", {"timeout": timeout}
    with warn_if_submission_interrupted(session, name):
        response = post_rollback(session, path, body, keep_secrets=keep_secrets)
    for text in response["warnings"]:
        warn(text)
    mode = DeployMode(atomic=number is not None, watched=not detach, timeout_s=timeout)
    show_deploy_changes(session, await_deploy_if_requested(session, SubmittedDeploy(name, response), mode), mode)


def _find_deploy_of_commit(session: Session, name: str, commit: str | None) -> int:
    """Return the newest successful deploy of `commit`, or by default of a commit other than the one deployed last."""
    deploys = fetch_all_rows(session.with_namespace(name), make_deploys_api_path(name), "deploys")
    commits = [(each["source"]["commit"], each) for each in deploys if each["source"]["commit"]]
    good = {own: each["number"] for own, each in reversed(commits) if each["status"] == "succeeded"}
    if commit is None:
        found = sorted(number for own, number in good.items() if own != commits[0][0])[-1:]
    else:
        found = [number for own, number in good.items() if len(commit) >= 4 and own.startswith(commit.lower())]
    if len(found) != 1:
        wanted = "an earlier commit" if commit is None else f"exactly one commit that begins with {commit!r}"
        raise click.ClickException(
            f"--keep-secrets needs a retained deploy of {wanted}; `hivemind stack history {name} --all` lists the"
            " deploys for --to"
        )
    return int(found[0])

"""The ``hivemind pipeline`` commands, which manage CI/CD pipelines and their runs."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.connection_target import are_all_loopback_http
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.specs.app_spec import get_mapping_field, merge_into_field, pick_given_options
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.specs.strategy_options import STRATEGY_TYPES
from hivemind.cli.templates.list_view import as_list_command
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.cli.waits.run_logs import print_run_or_history_log, report_run_result
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.cli.waits.git_runs import follow_stack_run
lazy from hivemind.progress.build_steps import can_show_steps

_COLUMNS = {
    "NAME": "name",
    "REPOSITORY": "repository_url",
    "BRANCH": "branch",
    "LAST RUN": "last_run_at",
    "STATUS": "last_run_status",
}
_RUN_COLUMNS = {
    "RUN": "id",
    "NO": "number",
    "REASON": "reason",
    "STATUS": "status",
    "STEP": "step",
    "COMMIT": "commit_hash",
    "TAG": "tag",
    "TEXT": "commit_message",
    "STARTED": "start_time",
    "SECONDS": "duration_seconds",
    "MESSAGE": "message",
}
_SHORT_HASH = 10


@click.group()
def pipeline() -> None:
    """Manage CI/CD pipelines, which build, test and deploy apps from git repositories."""


_SPEC_OPTIONS = (
    click.argument("pipeline_name", metavar="[NAME]", required=False),
    click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with the body of POST /cicd/pipelines."),
    click.option("--name", help="Name of the pipeline and its app."),
    click.option("--repository", "repository_url", metavar="URL", help="URL of the git repository: https://… or git@…"),
    click.option("--repository-secret", metavar="NAME", help="Secret with an access token or an SSH key."),
    click.option("--host-key", metavar="KEY", help="SSH host key of the server (default: trust on first use)."),
    click.option("--branch", help="Branch to build (default: main)."),
    click.option("--submodules/--no-submodules", default=None, help="Check out submodules (default: yes)."),
    click.option("--lfs/--no-lfs", default=None, help="Download Git LFS files (default: yes)."),
    click.option("--poll-interval", metavar="TIME", help="Polling interval for new commits or tags, such as 5m."),
    click.option(
        "--path",
        "paths",
        multiple=True,
        metavar="PATTERN",
        help="Build only if a matching file changes (repeatable).",
    ),
    click.option("--tag", "tags", multiple=True, metavar="PATTERN", help="Build new tags, such as v* (repeatable)."),
    click.option("--docker-image", metavar="IMAGE", help="Image to run the commands in."),
    click.option("--build-command", metavar="COMMAND", help="Build command."),
    click.option("--test-command", metavar="COMMAND", help="Test command."),
    click.option("--reports-path", metavar="PATH", help="JUnit report, or directory of reports, written by the tests."),
    click.option("--schedule", metavar="CRON", help="Also build on this cron schedule, such as '0 3 * * *' or @daily."),
    click.option("--time-zone", metavar="NAME", help="Time zone of the schedule (default: UTC)."),
    click.option("--timeout", metavar="TIME", help="Time limit for a run (default: 6h)."),
    click.option("--webhook-url", metavar="URL", help="URL to notify when a run starts and ends."),
    click.option("--webhook-secret", metavar="NAME", help="Secret that signs the notifications."),
    click.option(
        "--commit-status",
        type=click.Choice(("github", "gitea", "forgejo", "gitlab", "none")),
        help="Report commit statuses to this git server.",
    ),
    click.option(
        "--status-secret",
        metavar="NAME",
        help="Secret with an access token for commit statuses (default: the repository's).",
    ),
    click.option("--status-api-url", metavar="URL", help="API URL of the git server, if non-standard."),
    click.option("--cache", multiple=True, metavar="PATH", help="Cache this directory between runs (repeatable)."),
    click.option("--build-arg", multiple=True, metavar="KEY=VALUE", help="Set a build variable (repeatable)."),
    click.option("--replicas", type=int, help="Number of replicas of the app."),
    click.option(
        "--strategy", type=click.Choice(STRATEGY_TYPES), help="Update strategy of the app (default: the app's)."
    ),
    click.option("--no-deploy", is_flag=True, help="Only build and test."),
)


_DIRECT_FIELDS = (
    "name",
    "repository_url",
    "repository_secret",
    "branch",
    "poll_interval",
    "webhook_url",
    "webhook_secret",
)
"""The options that map directly to top-level fields of the request body."""


_add_spec_options = combine_options(_SPEC_OPTIONS)


@pipeline.command()
@_add_spec_options
@pass_session
def create(session: Session, file: Path | None, **options: Any) -> None:
    """Create a pipeline."""
    _merge_positional_name_into_options(options)
    body = _make_pipeline_body({} if file is None else read_body(file), options)
    answer = session.with_namespace_of_spec(body).run(lambda client: client.post("/cicd/pipelines", body))
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


@pipeline.command()
@_add_spec_options
@pass_session
def update(session: Session, file: Path | None, **options: Any) -> None:
    """Update a pipeline. Flags override its current settings, or --file; --schedule '' removes the schedule."""
    _merge_positional_name_into_options(options)
    if file is not None:
        base = read_body(file)
    elif options["name"]:
        base = session.ask(lambda client: client.get(f"/cicd/pipelines/{path_part(options['name'])}"))
    else:
        raise click.UsageError("NAME is required (or `name` in the file)")
    body = _make_pipeline_body(base, options)
    path = f"/cicd/pipelines/{path_part(body['name'])}"
    print_in_output_format(
        session.output, session.with_namespace_of_spec(body).run(lambda client: client.put(path, body))
    )


def _merge_positional_name_into_options(options: dict[str, Any]) -> None:
    """Merge the positional name, as in `hivemind pipeline update web`, into ``options["name"]``.

    Raises click.UsageError if it conflicts with --name.
    """
    name = options.pop("pipeline_name")
    if name is not None and options["name"] not in (None, name):
        raise click.UsageError(f"expected one name, got {name!r} and {options['name']!r}")
    options["name"] = name or options["name"]


def _make_pipeline_body(base: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Build a pipeline's request body from `base`, with the flags taking precedence. Raises click.UsageError."""
    body = dict(base)
    body |= pick_given_options(options, _DIRECT_FIELDS)
    for part, names in (
        ("build_config", ("docker_image", "build_command", "host_key")),
        ("test_config", ("test_command", "reports_path")),
    ):
        merge_into_field(body, part, pick_given_options(options, names))
    merge_into_field(
        body, "build_config", {name: options[name] for name in ("submodules", "lfs") if options[name] is not None}
    )
    merge_into_field(body, "trigger_config", {name: list(options[name]) for name in ("paths", "tags") if options[name]})
    merge_into_field(body, "trigger_config", pick_given_options(options, ("schedule", "time_zone")))
    if options["schedule"] == "":
        body["trigger_config"].pop("time_zone", None)
    merge_into_field(body, "run_config", pick_given_options(options, ("timeout",)))
    status = {
        "type": options["commit_status"],
        "secret": options["status_secret"],
        "api_url": options["status_api_url"],
    }
    merge_into_field(body, "status_config", {name: value for name, value in status.items() if value is not None})
    if options["cache"]:
        merge_into_field(body, "cache_config", {"paths": list(options["cache"])})
    if options["build_arg"]:
        before = get_mapping_field(get_mapping_field(body, "build_config"), "build_args")
        added = dict(parse_key_value("--build-arg", text) for text in options["build_arg"])
        merge_into_field(body, "build_config", {"build_args": {**before, **added}})
    if options["no_deploy"]:
        body.pop("deployment_config", None)
    elif body.get("stack_config") is None or options["replicas"] is not None or options["strategy"] is not None:
        body.setdefault("deployment_config", {})
        merge_into_field(body, "deployment_config", pick_given_options(options, ("replicas",)))
        if options["strategy"] is not None:
            body["deployment_config"] = _set_deployment_strategy_type(
                get_mapping_field(body, "deployment_config"), options["strategy"]
            )
    if options["commit_status"] == "none":
        body.pop("status_config")
    for field, flag in (("name", "NAME"), ("repository_url", "--repository")):
        if not body.get(field):
            raise click.UsageError(f"{flag} is required (or `{field}` in the file)")
    return {
        name: _drop_empty_settings(value) if name.endswith("_config") and value else value
        for name, value in _drop_empty_settings(body).items()
    }


def _set_deployment_strategy_type(deployment: dict[str, Any], kind: str) -> dict[str, Any]:
    """Set the strategy type of a pipeline's deployments. If the type is unchanged, its settings are kept."""
    is_same = get_mapping_field(deployment, "strategy").get("type") == kind
    return deployment if is_same else {**deployment, "strategy": {"type": kind}}


def _drop_empty_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Drop empty settings, so that passing an empty string to a flag removes that setting."""
    return {name: value for name, value in settings.items() if value not in ("", [""])}


add_list_command(pipeline, "/cicd/pipelines", "pipelines", _COLUMNS, "List pipelines.")
add_request(pipeline, "info", "GET", "/cicd/pipelines/{name}", "Show a pipeline.")
add_request(pipeline, "delete", "DELETE", "/cicd/pipelines/{name}", "Delete a pipeline. Its app is kept.")


@pipeline.command()
@click.argument("name")
@pass_session
def webhook(session: Session, name: str) -> None:
    """Create a webhook that starts a run on each push. It replaces the pipeline's previous webhook."""
    print_in_output_format(session.output, create_webhook(session, name))


def create_webhook(session: Session, name: str) -> dict[str, Any]:
    """Create a new webhook for a pipeline, and return the API's response with the full `url` added."""
    answer = session.ask(lambda client: client.post(f"/cicd/pipelines/{path_part(name)}/webhook"))
    server = session.servers[0].rstrip("/")
    if are_all_loopback_http([server]):
        print_note(f"note: in the webhook's URL, replace {server} with the address at which git servers reach the API")
    return {**answer, "url": server + answer["path"]}


def _make_runs_path(name: str, run_id: str = "") -> str:
    return f"/cicd/pipelines/{path_part(name)}/runs{run_id and '/'}{path_part(run_id)}"


@pipeline.command()
@click.argument("name")
@as_list_command(_RUN_COLUMNS, readable=lambda row: {**row, "commit_hash": (row["commit_hash"] or "")[:_SHORT_HASH]})
def runs(session: Session, name: str) -> Any:
    """List a pipeline's runs, newest first."""
    return fetch_all_rows(session, _make_runs_path(name), "runs")


_FOLLOW = click.option("--follow", "-f", is_flag=True, help="Follow the log until the run ends, and fail if it fails.")


@pipeline.command()
@click.argument("name")
@click.option("--tag", help="Build this tag.")
@_FOLLOW
@pass_session
def trigger(session: Session, name: str, tag: str | None, follow: bool) -> None:
    """Start a run with the newest commit, or with the highest tag if the pipeline builds tags."""
    path = f"/cicd/pipelines/{path_part(name)}/trigger"
    _show_or_follow_run(
        session, name, session.ask(lambda client: client.post(path, {"tag": tag} if tag else None)), follow
    )


@pipeline.command()
@click.argument("name")
@click.argument("run_id", required=False)
@_FOLLOW
@pass_session
def rerun(session: Session, name: str, run_id: str | None, follow: bool) -> None:
    """Run the commit of an earlier run again (default: the newest run)."""
    path = f"{_make_runs_path(name, run_id or _fetch_newest_run_id(session, name))}/rerun"
    _show_or_follow_run(session, name, session.ask(lambda client: client.post(path)), follow)


@pipeline.command()
@click.argument("name")
@click.argument("run_id", required=False)
@pass_session
def cancel(session: Session, name: str, run_id: str | None) -> None:
    """Cancel a run (default: the newest)."""
    path = f"{_make_runs_path(name, run_id or _fetch_newest_run_id(session, name))}/cancel"
    print_in_output_format(session.output, session.ask(lambda client: client.post(path)))


def _show_or_follow_run(session: Session, name: str, answer: dict[str, Any], follow: bool) -> None:
    if not follow:
        print_in_output_format(session.output, answer)
    elif (stack := _find_stack_to_show_as_steps(session, name)) is not None:
        follow_stack_run(session.with_namespace(stack), stack, answer["run_id"])
    else:
        follow_pipeline_run_log(session, name, answer["run_id"])


def _find_stack_to_show_as_steps(session: Session, name: str) -> str | None:
    """At a terminal, return the stack that the pipeline deploys, if any."""
    if session.output != "table" or not sys.stdout.isatty():
        return None
    if not can_show_steps(session.output):
        return None
    found = session.ask(lambda client: client.get(f"/cicd/pipelines/{path_part(name)}"))
    return str(found["namespace"]) if found.get("stack_config") is not None else None


def follow_pipeline_run_log(session: Session, name: str, run_id: str, *, to_stderr: bool = False) -> None:
    """Print the log of a run until it ends. Raises click.ClickException unless it succeeds."""
    print_run_or_history_log(session, _make_runs_path(name, run_id), follow=True, to_stderr=to_stderr)
    report_run_result(session.ask(lambda client: client.get(_make_runs_path(name, run_id))), to_stderr=to_stderr)


@pipeline.command()
@click.argument("name")
@click.argument("run_id", required=False)
@click.option("--follow", "-f", is_flag=True, help="Follow the log until the run ends.")
@pass_session
def logs(session: Session, name: str, run_id: str | None, follow: bool) -> None:
    """Show the log of a run (default: the newest)."""
    chosen = run_id or _fetch_newest_run_id(session, name)
    reason = print_run_or_history_log(session, _make_runs_path(name, chosen), follow=follow)
    if reason:
        click.echo(f"run {chosen}: {reason}", err=True)


def _fetch_newest_run_id(session: Session, name: str) -> str:
    """Return the id of the newest run."""
    newest = session.ask(lambda client: client.get(_make_runs_path(name), limit=1))["runs"]
    if not newest:
        raise click.ClickException(f"pipeline {name!r} has no runs yet")
    return str(newest[0]["id"])

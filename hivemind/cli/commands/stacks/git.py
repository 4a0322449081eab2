"""The flags and ``hivemind stack`` commands for stacks that are deployed from a git repository."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.commands.apps.pipeline import create_webhook
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.specs.app_spec import get_mapping_field, pick_given_options
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.waits.git_runs import follow_stack_run
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.terminal.notes_and_exit_codes import exit_with_note_on_ctrl_c, print_note, warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.client._async.requests import AsyncRequests

_SHORT_HASH = 10
_OPTIONS = {
    "repository_url": click.option(
        "--repository",
        "repository_url",
        metavar="URL",
        help="Deploy from this git repository, now and on each push.",
    ),
    "branch": click.option("--branch", help="Git branch (default: main, or else the repository's default)."),
    "path": click.option("--path", metavar="DIR", help="Directory in the repository (default: its root)."),
    "kind": click.option(
        "--type",
        "kind",
        type=click.Choice(("auto", "compose", "kubernetes", "helm", "dockerfile")),
        help="Format of the repository's files (default: auto).",
    ),
    "repository_secret": click.option(
        "--repository-secret", metavar="NAME", help="Secret with the repository's access token or SSH key."
    ),
    "host_key": click.option(
        "--host-key", metavar="KEY", help="SSH host key of the server (default: trust on first use)."
    ),
    "poll_interval": click.option("--poll-interval", metavar="TIME", help="Polling interval for pushes, such as 5m."),
    "webhook": click.option("--webhook", is_flag=True, help="Create and print a new webhook for the repository."),
    "watch_paths": click.option(
        "--watch-path",
        "watch_paths",
        multiple=True,
        metavar="PATTERN",
        help="Deploy only pushes that change a matching file (repeatable; default: the directory).",
    ),
    "commit_status": click.option(
        "--commit-status",
        type=click.Choice(("github", "gitea", "forgejo", "gitlab", "none")),
        help="Report commit statuses to this git server.",
    ),
    "status_secret": click.option(
        "--status-secret",
        metavar="NAME",
        help="Secret with an access token for commit statuses (default: the repository's).",
    ),
    "status_api_url": click.option(
        "--status-api-url", metavar="URL", help="API URL of the git server, if it cannot be derived from --repository."
    ),
    "variables": click.option(
        "--variable",
        "variables",
        multiple=True,
        metavar="KEY=VALUE",
        help="Set a variable for the repository's files; KEY- removes it (repeatable).",
    ),
    "secret_variables": click.option(
        "--secret-variable",
        "secret_variables",
        multiple=True,
        metavar="KEY=SECRET",
        help="Set a variable from a secret (repeatable).",
    ),
    "variables_secret": click.option(
        "--variables-secret", metavar="NAME", help="Secret with variables in .env format."
    ),
}
add_source_options = combine_options(tuple(_OPTIONS.values()))
_LOCAL_FILE_PARAMETERS = (
    "env_files",
    "prune",
    "pull",
    "build",
    "only",
    "no_deps",
    "scale",
    "force_recreate",
    "overwrite",
    "keep",
    "timeout",
)
"""The parameters of `stack deploy` that apply only to local files, not to a repository."""


def has_git_options(options: Mapping[str, Any]) -> bool:
    """Return whether any of the options of `add_source_options` was given."""
    return any(options[name] not in (None, False, ()) for name in _OPTIONS)


def is_working_directory_build(session: Session, name: str | None, options: Mapping[str, Any]) -> bool:
    """Return whether `--type dockerfile` refers to the working directory rather than to a git repository.

    That is the case if no other git option was given, and the stack is not deployed from git.
    """
    if options["kind"] != "dockerfile" or has_git_options({**options, "kind": None}):
        return False
    return not (name and replace(session, namespace=name).ask(lambda client: _fetch_pipeline_settings(client, name)))


def deploy_from_repository(
    session: Session,
    name: str | None,
    files: Sequence[Path],
    profiles: Sequence[str],
    options: Mapping[str, Any],
    *,
    detach: bool,
) -> None:
    """Connect the stack to a git repository, and wait for its deploy. Flags override its current git settings."""
    _reject_local_file_options()
    if not name:
        raise click.UsageError("NAME is required for a stack from a repository")
    own, path = replace(session, namespace=name), f"/stacks/{path_part(name)}"
    before = own.ask(lambda client: _fetch_pipeline_settings(client, name))
    body = make_git_source_body(before, files, profiles, options)
    answer = session.ask(lambda client: client.put(f"{path}/source", body))
    source = session.ask(lambda client: client.get(path))["source"]
    if options["webhook"]:
        hook = create_webhook(own, name)
        answer["webhook"] = {key: hook[key] for key in ("url", "secret", "signing_token")}
        if source["has_webhook"]:
            warn("the earlier webhook no longer works: enter the new URL and secret in the repository's settings")
        if session.output == "table":
            # Print the webhook before following the run, because its secret is shown only once.
            print_in_output_format("table", {"webhook": answer.pop("webhook")})
    elif not (source["has_webhook"] or source["poll_interval"]):
        print_note(
            f"note: the cluster is not notified of pushes yet: `hivemind pipeline webhook {name} -n {name}` prints a"
            " webhook for the repository's settings, or give --poll-interval"
        )
    _follow_or_print_run(own, answer, detach=detach)


def _reject_local_file_options() -> None:
    context = click.get_current_context()
    for parameter in context.command.params:
        is_given = context.get_parameter_source(parameter.name or "") is click.core.ParameterSource.COMMANDLINE
        if is_given and parameter.name in _LOCAL_FILE_PARAMETERS:
            flag = "/".join((parameter.opts[0], *parameter.secondary_opts))
            advice = ": store the file as a secret, and give --variables-secret" if flag == "--env-file" else ""
            raise click.UsageError(f"{flag} is for local files, not for a stack from a repository{advice}")


async def _fetch_pipeline_settings(client: AsyncRequests, name: str) -> dict[str, Any]:
    """Return the settings of the stack's pipeline, or an empty dict if the stack is not deployed from git."""
    try:
        settings = dict(await client.get(f"/cicd/pipelines/{path_part(name)}"))
    except ApiError as error:
        if error.status != 404:
            raise
        return {}
    return {} if settings.get("stack_config") is None else settings


def make_git_source_body(
    before: Mapping[str, Any], files: Sequence[Path], profiles: Sequence[str], options: Mapping[str, Any]
) -> dict[str, Any]:
    """Build the request body from the settings `before`, with the flags taking precedence.

    An empty string removes a setting. Raises click.UsageError.
    """
    body = {**before, **pick_given_options(options, ("repository_url", "repository_secret", "branch", "poll_interval"))}
    if not body.get("repository_url"):
        raise click.UsageError("--repository is required: the stack follows no repository yet")
    given = _map_options_to_fields(options, type="commit_status", secret="status_secret", api_url="status_api_url")
    status = get_mapping_field(before, "status_config") | given
    if status.get("type") == "none":
        status = {}
    elif status and "type" not in status:
        raise click.UsageError("--status-secret and --status-api-url need --commit-status")
    if before and _parse_git_url_host(body["repository_url"]) != _parse_git_url_host(before["repository_url"]):
        for flag, kept in (
            ("repository_secret", body.get("repository_secret")),
            ("status_secret", status.get("secret")),
        ):
            if kept and options[flag] is None:
                raise click.UsageError(
                    f"secret {kept!r} is for {_parse_git_url_host(before['repository_url'])}: give"
                    f" --{flag.replace('_', '-')}"
                    " for the new server, or '' for none"
                )
        if "api_url" not in given:
            status.pop("api_url", None)
    if options["host_key"] is not None:
        body["build_config"] = {**get_mapping_field(before, "build_config"), "host_key": options["host_key"]}
    stack = get_mapping_field(before, "stack_config") | _map_options_to_fields(
        options, path="path", format="kind", variables_secret="variables_secret"
    )
    if files:
        # An empty argument parses as a Path without parts, and is skipped.
        stack["files"] = [file.as_posix() for file in files if file.parts]
    if profiles:
        stack["profiles"] = list(filter(None, profiles))
    stack |= _apply_variable_flags(stack, options)
    if options["watch_paths"]:
        paths = list(filter(None, options["watch_paths"]))
        body["trigger_config"] = {**get_mapping_field(before, "trigger_config"), "paths": paths}
    return _drop_empty_settings(
        {**body, "status_config": _drop_empty_settings(status) or None, "stack_config": _drop_empty_settings(stack)}
    )


def _map_options_to_fields(options: Mapping[str, Any], **names: str) -> dict[str, Any]:
    """Return the options that were given, keyed by field name. `names` maps each field to its option."""
    return {field: options[option] for field, option in names.items() if options[option] is not None}


def _drop_empty_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if value not in ("", None)}


def _parse_git_url_host(url: str) -> str:
    """Return the host in ``https://host/path``, ``ssh://git@host:22/path`` or ``git@host:path``."""
    match = re.match(r"(?:\w+://)?(?:[^/@]*@)?(\[[^]]*\]|[^/:]*)", url)
    return match[1].lower() if match else ""


def _apply_variable_flags(stack: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, dict[str, str]]:
    """Return the updated `variables` and `secret_variables`.

    Setting a variable in one of them removes it from the other.
    """
    flags = {"variables": "--variable", "secret_variables": "--secret-variable"}
    found = {field: dict(get_mapping_field(stack, field)) for field in flags}
    for field, flag in flags.items():
        for text in options[field]:
            name, value = (text[:-1], None) if text.endswith("-") and "=" not in text else parse_key_value(flag, text)
            for variables in found.values():
                variables.pop(name, None)
            if value is not None:
                found[field][name] = value
    return found


def _follow_or_print_run(session: Session, answer: dict[str, Any], *, detach: bool) -> None:
    """Follow the log of the pipeline run until it ends, or with `detach`, print only the response.

    Exits 1 if the run fails.
    """
    if detach or session.output != "table":
        print_in_output_format(session.output, answer)
    if not detach:
        stack, run_id = session.namespace, answer["run_id"]
        with exit_with_note_on_ctrl_c(
            f"Stopped watching. Run {run_id} continues: `hivemind pipeline logs {stack} {run_id} -n {stack} --follow`"
            f" resumes watching. `hivemind pipeline cancel {stack} {run_id} -n {stack}` cancels the run, and"
            f" `hivemind stack cancel {stack}` a deploy that it has submitted."
        ):
            follow_stack_run(session, answer["name"], run_id)


def add_git_columns(stack: dict[str, Any]) -> dict[str, Any]:
    """Add the git columns `commit` and `sync` to a stack's row. They are null for stacks that are not from git."""
    # Older nodes do not report the source.
    source = stack.get("source")
    if source is None:
        return {**stack, "commit": None, "sync": None}
    return {**stack, "commit": (source["commit_hash"] or "")[:_SHORT_HASH], "sync": _describe_sync_status(source)}


def _describe_sync_status(source: Mapping[str, Any]) -> str:
    status = (source["last_run"] or {}).get("status")
    if status in ("pending", "running"):
        return "deploying"
    has_failed = status == "failed" and not source["last_run"].get("deployed_by")
    states = {"failed": has_failed, "drifted": source["drifted"], "rolled back": source["rolled_back"]}
    states["unreadable"] = source.get("poll_error")
    usual = "not deployed" if source["commit_hash"] is None else "unknown" if source["drifted"] is None else "in sync"
    return ", ".join(name for name, holds in states.items() if holds) or usual


def print_git_source(source: Mapping[str, Any], explained_run: str | None = None) -> None:
    """Print a git stack's repository and commit, and how the stack differs from them.

    The failure reason of the run `explained_run` is omitted, because the caller prints it.
    """
    run = source["last_run"]
    facts = {
        "repository": source["repository_url"],
        "branch": source["branch"],
        "path": source["path"] or ".",
        "owner": source["owner"] or "(deleted)",
        "commit": source["commit_hash"] and f"{source['commit_hash'][:_SHORT_HASH]} {source['commit_message']}",
        "sync": _describe_sync_status(source),
    }
    if number := source.get("local_deploy"):
        facts["commit"] = f"none: deploy {number} is from local files"
    facts |= {title: source[key] for title, key in (("seen_at", "seen_at"), ("poll", "poll_error")) if source.get(key)}
    if run is not None and run["status"] != "success" and not run.get("deployed_by"):
        reason = "" if run["id"] == explained_run else run["message"].partition("\n")[0]
        words = (run["status"], (run["commit_hash"] or "")[:_SHORT_HASH], reason)
        facts["last run"] = " ".join(filter(None, words))
    print_in_output_format("table", facts)
    if source["drift"]:
        click.echo()
        print_in_output_format(
            "table", source["drift"], {"DRIFT": "change", "KIND": "kind", "NAME": "name", "FIELDS": "fields"}
        )
    click.echo()


def roll_back_to_commit(session: Session, name: str, commit: str | None, deploy: int | None, *, detach: bool) -> None:
    """Redeploy an earlier commit, by default the previous one.

    `deploy` is the deploy number that the user specified, if any.
    """
    body = {key: value for key, value in (("commit", commit), ("deploy", deploy)) if value}
    answer = session.ask(lambda client: client.post(f"/stacks/{path_part(name)}/rollback", body))
    _follow_or_print_run(
        replace(session, namespace=name), extract_and_print_warnings(session.output, answer), detach=detach
    )


@click.command()
@click.argument("name")
@pass_session
def detach(session: Session, name: str) -> None:
    """Disconnect a stack from its git repository. Its services keep running."""
    answer = session.ask(lambda client: client.request("DELETE", f"/stacks/{path_part(name)}/source"))
    print_in_output_format(session.output, answer.data)

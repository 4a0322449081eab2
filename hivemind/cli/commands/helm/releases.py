"""The ``hivemind helm`` commands that install, upgrade, inspect, roll back and uninstall releases."""

import difflib
import hashlib
import re
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import click
from msgspec.structs import replace

from hivemind.cli.commands.helm import repositories as helm_charts
from hivemind.cli.commands.helm.flags import GoFlagsCommand, HelmCommandGroup, add_ignored_and_rejected_flags
from hivemind.cli.commands.helm.sources import add_chart_source_options, add_values_options, collect_chart_values
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.logs import print_resource_log
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.helm_charts import (
    fetch_release,
    find_release,
    make_chart_request_fields,
    make_decrypted_values_field,
    make_release_api_path,
    send_helm_request,
)
from hivemind.deploying.sops import SopsKeyring
from hivemind.progress.deploy_changes import show_changes, wait_for_changed_apps_and_volumes
from hivemind.progress.events import print_event
from hivemind.progress.helm_hook_progress import wait_for_release_hooks
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import format_yaml, print_in_output_format
lazy from api.formats.helm.masking import mask_secrets_in_document
lazy from hivemind.progress.deployment_progress import roll_back_deployment

_COLUMNS = {
    "NAME": "name",
    "NAMESPACE": "namespace",
    "REVISION": "revision",
    "UPDATED": "updated",
    "STATUS": "status",
    "CHART": "chart",
    "VERSION": "version",
}
_HISTORY = {
    "REVISION": "revision",
    "UPDATED": "updated",
    "STATUS": "status",
    "CHART": "chart",
    "VERSION": "version",
    "APP VERSION": "app_version",
    "DESCRIPTION": "description",
}


@click.group(cls=HelmCommandGroup)
def helm() -> None:
    """Install Helm charts.

    \b
    hivemind helm repo add bitnami https://charts.bitnami.com/bitnami
    hivemind helm install blog bitnami/wordpress
    hivemind helm install news oci://registry-1.docker.io/bitnamicharts/wordpress
    """


for _command in helm_charts.COMMANDS:
    helm.add_command(_command)
_timeout = click.option(
    "--timeout", type=DurationType(), default="5m", show_default=True, help="Time to wait for each hook and each app."
)
_no_hooks = click.option("--no-hooks", is_flag=True, help="Skip the chart's hooks.")
_detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for hooks and replicas.")
_dry_run = click.option("--dry-run", is_flag=True, help="Show the changes without making them.")
_wait = click.option("--wait", is_flag=True, help="Run post-change hooks only when all apps are ready.")


def _add_release_change_options(command: Callable[..., Any]) -> Callable[..., Any]:
    atomic = click.option(
        "--atomic",
        "--rollback-on-failure",
        is_flag=True,
        help="Roll back if a hook fails or an app does not become ready.",
    )
    description = click.option("--description", default="", help="Description for the history.")
    hide_notes = click.option("--hide-notes", is_flag=True, help="Do not print the chart's notes.")
    for option in (
        hide_notes, description, _no_hooks, _timeout, _wait, atomic, _detach, _dry_run,
        add_values_options, add_chart_source_options
    ):  # fmt: skip
        command = option(command)
    return command


@helm.command(cls=GoFlagsCommand)
@click.argument("names", metavar="[NAME] CHART", nargs=-1, required=True)
@click.option("--generate-name", "-g", is_flag=True, help="Generate the release name.")
@_add_release_change_options
@add_ignored_and_rejected_flags
@pass_session
def install(session: Session, names: Sequence[str], generate_name: bool, **options: Any) -> None:
    """Install CHART as release NAME. CHART is REPOSITORY/CHART, oci://…, an archive URL, a directory or a .tgz."""
    if len(names) != 1 + (not generate_name):
        raise click.UsageError("expected CHART alone with --generate-name, else NAME and CHART")
    chart = names[-1]
    stem = chart.rstrip("/").rpartition("/")[2].removesuffix(".tgz")
    name = names[0] if len(names) == 2 else f"{stem}-{int(time.time())}"
    _install_release(session, name, chart, options)


def _install_release(session: Session, name: str, chart: str, options: dict[str, Any]) -> None:
    body = {"name": name, "namespace": session.namespace or "default", **_make_release_body(chart, options)}
    _wait_and_report_release(
        session, send_helm_request(session, "POST", "/helm/releases", body, report=print_event), options
    )


@helm.command(cls=GoFlagsCommand)
@click.argument("name")
@click.argument("chart")
@click.option("--install", "-i", "or_install", is_flag=True, help="Install the chart if the release does not exist.")
@click.option(
    "--reuse-values",
    "--reset-then-reuse-values",
    is_flag=True,
    help="Merge the given values into the release's values.",
)
@click.option("--reset-values", is_flag=True, help="Reset the release's values, even if none are given.")
@_add_release_change_options
@add_ignored_and_rejected_flags
@pass_session
def upgrade(
    session: Session,
    name: str,
    chart: str,
    or_install: bool,
    reuse_values: bool,
    reset_values: bool,
    **options: Any,
) -> None:
    """Upgrade release NAME to CHART. Without new values, the current ones are kept."""
    if or_install and find_release(session, name) is None:
        _install_release(session, name, chart, options)
        return
    body = {
        **_make_release_body(chart, options),
        "reuse_values": reuse_values and not reset_values,
        "reset_values": reset_values,
    }
    _wait_and_report_release(
        session,
        send_helm_request(
            session, "PUT", make_release_api_path(name), body, report=print_event, namespace=session.namespace
        ),
        options,
    )


def _make_release_body(chart: str, options: dict[str, Any]) -> dict[str, Any]:
    keyring = SopsKeyring.from_environment()
    return {
        **make_chart_request_fields(chart, options),
        "values": collect_chart_values(options, keyring),
        **make_decrypted_values_field(keyring),
        "skip_schema_validation": options["skip_schema_validation"],
        "description": options["description"],
        **_make_common_release_fields(options),
    }


def _make_common_release_fields(options: dict[str, Any]) -> dict[str, Any]:
    """Return the request fields that install, upgrade and rollback share.

    The request is always detached, because the CLI follows the hooks itself.
    """
    return {
        "hooks": not options["no_hooks"],
        "timeout": options["timeout"],
        "wait": options["wait"],
        "dry_run": options["dry_run"],
        "detach": True,
    }


class _HelmListCommand(click.Command):
    """A list command that accepts the flags of ``helm list``, whose filter is a regular expression for names."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words = {"--short": "--quiet"}
        plain = [words.get(text, text) for text in args if text not in ("--all", "-a")]
        for place, text in enumerate(plain[1:]):
            if plain[place] in ("-f", "--filter") and "=" not in text:
                plain[place] = "--name-matches"
        return super().parse_args(ctx, plain)


@helm.command("ls", cls=_HelmListCommand)
@click.option("--failed", "chosen", flag_value="failed", help="Only failed releases.")
@click.option("--deployed", "chosen", flag_value="deployed", help="Only deployed releases.")
@click.option("--pending", "chosen", flag_value="pending", help="Only releases with running hooks.")
@click.option("--name-matches", "pattern", default="", help="Only names that match a regular expression; also -f.")
@as_list_command(_COLUMNS)
def ls(session: Session, chosen: str | None, pattern: str) -> Sequence[Row]:
    """List releases."""
    try:
        matches = re.compile(pattern).search
    except re.error as error:
        raise click.UsageError(f"--filter: expected a regular expression, got {pattern!r}: {error}") from None
    rows = fetch_all_rows(session, "/helm/releases", "releases")
    return [row for row in rows if (chosen is None or row["status"].startswith(chosen)) and matches(row["name"])]


@helm.command(cls=GoFlagsCommand)
@click.argument("name")
@click.argument("revision", type=int, required=False)
@_no_hooks
@_timeout
@_wait
@_detach
@_dry_run
@add_ignored_and_rejected_flags
@pass_session
def rollback(session: Session, name: str, revision: int | None, **options: Any) -> None:
    """Roll a release back to an earlier revision (default: the previous one)."""
    body = {"revision": revision or None, **_make_common_release_fields(options)}
    answer = send_helm_request(
        session, "POST", f"{make_release_api_path(name)}/rollback", body, namespace=session.namespace
    )
    _wait_and_report_release(session, answer, options)


@helm.command(cls=GoFlagsCommand)
@click.argument("names", metavar="NAME", nargs=-1, required=True)
@_no_hooks
@_timeout
@_detach
@click.option("--dry-run", is_flag=True, help="Only show which releases exist.")
@click.option("--ignore-not-found", is_flag=True, help="Succeed if the release does not exist.")
@click.option("--wait", is_flag=True, hidden=True)
@click.option("--description", hidden=True)
@add_ignored_and_rejected_flags
@pass_session
def uninstall(session: Session, names: Sequence[str], ignore_not_found: bool, **options: Any) -> None:
    """Delete releases. Their volumes are kept."""
    for name in names:
        if ignore_not_found and find_release(session, name) is None:
            click.echo(f"there is no release {name!r}", err=True)
            continue
        hooks = fetch_release(session, name)["hooks"]
        if options["dry_run"]:
            click.echo(f"release {name!r} would be uninstalled")
            continue
        timeout, no_hooks = f"{options['timeout']:g}s", options["no_hooks"] or None
        namespace = session.namespace
        answer = send_helm_request(
            session,
            "DELETE",
            make_release_api_path(name),
            namespace=namespace,
            no_hooks=no_hooks,
            timeout=timeout,
            detach=True,
        )
        if not options["detach"]:
            wait_for_release_hooks(session, name)
            answer["message"] = "Release uninstalled successfully"
            if not options["no_hooks"]:
                _exit_if_post_delete_hook_failed(
                    session, [hook["name"].lower() for hook in hooks if "post-delete" in hook["events"]]
                )
        print_in_output_format(session.output, answer)


def _exit_if_post_delete_hook_failed(session: Session, jobs: Sequence[str]) -> None:
    """Exit 1 if a post-delete hook has failed. A hook has failed if its job still exists after the uninstall."""
    for row in fetch_all_rows(session, "/jobs", "jobs") if jobs else ():
        if row["name"] in jobs and row["namespace"] == (session.namespace or "default"):
            option = f" -n {session.namespace}" if session.namespace else ""
            click.echo(
                f"hivemind: hook {row['name']!r} failed; see `hivemind job logs {row['name']}{option}`", err=True
            )
            sys.exit(ExitCode.GENERAL)


@helm.command(cls=GoFlagsCommand)
@click.argument("name")
@click.option("--logs", is_flag=True, help="Print the test logs.")
@click.option(
    "--filter", "filters", multiple=True, metavar="name=TEST", help="Run only this test; !name=TEST skips it."
)
@_timeout
@click.option("--hide-notes", is_flag=True, hidden=True)
@add_ignored_and_rejected_flags
@pass_session
def test(session: Session, name: str, logs: bool, filters: Sequence[str], timeout: float, hide_notes: bool) -> None:
    """Run a release's tests. Exits 1 if one fails."""
    release = fetch_release(session, name)
    names = _filter_tests([hook["name"] for hook in release["hooks"] if "test" in hook["events"]], filters)
    body = {"names": names, "timeout": timeout, "detach": True}
    send_helm_request(session, "POST", f"{make_release_api_path(name)}/test", body, namespace=session.namespace)
    release = wait_for_release_hooks(session, name, exits=False) or release
    ran = [hook for hook in release["hooks"] if hook["name"] in names]
    print_in_output_format(
        session.output, ran, {"TEST": "name", "STATUS": "status", "STARTED": "started_at", "ENDED": "finished_at"}
    )
    for hook in ran if logs else ():
        if hook["run_id"] is not None:
            click.echo(f"\nLogs of {hook['name']}:")
            own = replace(session, namespace=release["namespace"])
            print_resource_log(own, "jobs", hook["name"].lower(), "runs", hook["run_id"], follow=False)
    if release["message"]:
        click.echo(f"hivemind: {release['message']}", err=True)
        sys.exit(ExitCode.GENERAL)


def _filter_tests(tests: Sequence[str], filters: Sequence[str]) -> list[str]:
    """Return the tests that ``--filter name=a,!name=b`` selects."""
    wanted, unwanted = set[str](), set[str]()
    for part in ",".join(filters).split(",") if filters else ():
        field, _, name = part.strip().partition("=")
        if field not in ("name", "!name") or name not in tests:
            raise click.UsageError(
                f"--filter: expected name=TEST, got {part!r}; there are: {', '.join(tests) or 'none'}"
            )
        (unwanted if field.startswith("!") else wanted).add(name)
    return [name for name in tests if name not in unwanted and (not wanted or name in wanted)]


@helm.command(cls=GoFlagsCommand)
@click.argument("names", metavar="[NAME] CHART", nargs=-1, required=True)
@click.option(
    "--show-only", "-s", "only", multiple=True, metavar="TEMPLATE", help="Print only the objects from this template."
)
@click.option("--no-hooks", is_flag=True, help="Omit hooks.")
@click.option("--skip-tests", is_flag=True, help="Omit tests.")
@click.option("--generate-name", "-g", is_flag=True, hidden=True)
@click.option("--dry-run", is_flag=True, hidden=True)
@add_values_options
@add_chart_source_options
@add_ignored_and_rejected_flags
@pass_session
def template(
    session: Session,
    names: Sequence[str],
    only: Sequence[str],
    no_hooks: bool,
    skip_tests: bool,
    generate_name: bool,
    dry_run: bool,
    **options: Any,
) -> None:
    """Render CHART as release NAME, and print the objects."""
    if len(names) > 2:
        raise click.UsageError("expected NAME and CHART")
    made = _render_template(session, names[0] if len(names) == 2 else "release-name", names[-1], options)
    pairs = list(zip(made["sources"], made["objects"], strict=True))
    known = {source.partition("/")[2] for source, _ in pairs}
    if unknown := sorted(set(only) - known):
        raise click.UsageError(
            f"--show-only: {', '.join(unknown)} made no object; there are: {', '.join(sorted(known))}"
        )
    for source, document in pairs:
        events = _get_hook_events(document)
        left_out = (no_hooks and events) or (skip_tests and "test" in events)
        if not left_out and (not only or source.partition("/")[2] in only):
            click.echo(f"---\n# Source: {source}\n{format_yaml(document)}", nl=False)


def _get_hook_events(document: dict[str, Any]) -> str:
    """Return the Helm hook events of a Kubernetes object, or "" if it is not a hook."""
    return str(((document.get("metadata") or {}).get("annotations") or {}).get("helm.sh/hook") or "")


@helm.command()
@click.argument("name")
@click.argument("chart")
@add_values_options
@add_chart_source_options
@pass_session
def diff(session: Session, name: str, chart: str, **options: Any) -> None:
    """Show what upgrading release NAME to CHART would change. Secret values are hidden."""
    keyring = SopsKeyring.from_environment()
    releases = fetch_release(session, name), _render_template(session, name, chart, options, keyring)
    decrypted = [each["value"] for each in make_decrypted_values_field(keyring).get("decrypted", ())]
    before, after = (
        _format_manifest(
            mask_secrets_in_document(_redact_secret_values(each), decrypted) for each in release["objects"]
        ).splitlines()
        for release in releases
    )
    click.echo("\n".join(difflib.unified_diff(before, after, "release", "chart", lineterm="")))


@helm.command(cls=GoFlagsCommand)
@click.argument("name")
@click.option("--revision", type=int, help="Revision (default: the newest).")
@add_ignored_and_rejected_flags
@pass_session
def status(session: Session, name: str, revision: int | None) -> None:
    """Show a release and its notes."""
    release = fetch_release(session, name, revision=revision)
    if session.output != "table":
        print_in_output_format(session.output, release)
        return
    print_in_output_format(session.output, [release], _COLUMNS)
    for text in (release["message"], release["notes"]):
        if text:
            click.echo(f"\n{text}")


@helm.command(cls=GoFlagsCommand)
@click.argument("name")
@click.option(
    "--max", "most", type=click.IntRange(min=1), default=256, help="Maximum number of revisions, from the newest."
)
@add_ignored_and_rejected_flags
@pass_session
def history(session: Session, name: str, most: int) -> None:
    """List a release's revisions."""
    numbers = fetch_release(session, name)["revisions"][-most:]
    releases = [fetch_release(session, name, revision=number) for number in numbers]
    print_in_output_format(
        session.output, [{field: each[field] for field in _HISTORY.values()} for each in releases], _HISTORY
    )


@helm.command(cls=GoFlagsCommand)
@click.argument("what", type=click.Choice(["all", "hooks", "manifest", "metadata", "notes", "values"]))
@click.argument("name")
@click.option("--revision", type=int, help="Revision (default: the newest).")
@click.option("--all", "-a", "computed", is_flag=True, hidden=True)
@add_ignored_and_rejected_flags
@pass_session
def get(session: Session, what: str, name: str, revision: int | None, computed: bool) -> None:
    """Print a release's values, objects, hooks or notes."""
    if computed:
        raise click.UsageError("--all is not supported: `hivemind helm show values CHART` prints the chart's defaults")
    release = fetch_release(session, name, revision=revision)
    manifest = _format_manifest(each for each in release["objects"] if not _get_hook_events(each))
    hooks = _format_manifest(each for each in release["objects"] if _get_hook_events(each))
    metadata = {name: value for name, value in release.items() if isinstance(value, str | int) and name != "notes"}
    if what in ("values", "metadata"):
        print_in_output_format(
            "yaml" if session.output == "table" else session.output, release["values"] if what == "values" else metadata
        )
    elif what == "all":
        for title, text in (
            ("RELEASE", format_yaml(metadata)),
            ("USER-SUPPLIED VALUES", format_yaml(release["values"])),
            ("HOOKS", hooks),
            ("MANIFEST", manifest),
            ("NOTES", f"{release['notes']}\n"),
        ):
            click.echo(f"{title}:\n{text}")
    else:
        click.echo({"manifest": manifest, "hooks": hooks, "notes": f"{release['notes']}\n"}[what], nl=False)


def _render_template(
    session: Session, name: str, chart: str, options: dict[str, Any], keyring: SopsKeyring | None = None
) -> dict[str, Any]:
    body = {
        "name": name,
        "namespace": session.namespace or "default",
        **make_chart_request_fields(chart, options),
        "values": collect_chart_values(options, keyring),
        "skip_schema_validation": options["skip_schema_validation"],
    }
    return send_helm_request(session, "POST", "/helm/templates", body, report=print_event)


def _format_manifest(objects: Iterable[dict[str, Any]]) -> str:
    return "---\n".join(map(format_yaml, objects))


def _redact_secret_values(document: dict[str, Any]) -> dict[str, Any]:
    """Replace each value of a Kubernetes Secret with its checksum. Other objects are returned unchanged."""
    if document["kind"] != "Secret":
        return document
    hidden: dict[str, Any] = {
        field: {key: _compute_secret_checksum(str(value)) for key, value in (document.get(field) or {}).items()}
        for field in ("data", "stringData")
        if field in document
    }
    return {**document, **hidden}


def _compute_secret_checksum(value: str) -> str:
    """Return the checksum of a secret value. For an installed release, the API has already computed it."""
    if value.startswith("<hidden> "):
        return value.removeprefix("<hidden> ")
    return f"sha256 {hashlib.sha256(value.encode()).hexdigest()[:12]}"


def _wait_and_report_release(session: Session, answer: dict[str, Any], options: dict[str, Any]) -> None:
    """Print the warnings, wait for hooks and apps, and print the changes and the notes.

    If a hook fails or an app does not become ready, the `atomic` option rolls the change back.
    """
    for warning in answer["warnings"]:
        click.echo(f"warning: {warning}", err=True)
    own = replace(session, namespace=answer["namespace"])
    if not (options["detach"] or options["dry_run"]):
        try:
            if answer["status"].startswith("pending"):
                release = wait_for_release_hooks(own, answer["name"]) or {}
                answer = {**answer, "objects": release["apps"], "status": release["status"]}
            wait_for_changed_apps_and_volumes(own, answer["objects"], options["timeout"])
        except SystemExit:
            if options.get("atomic"):
                _undo_failed_release(own, answer)
            raise
    if session.output != "table":
        print_in_output_format(session.output, answer)
        return
    show_changes(session, answer)
    if answer["notes"] and not options.get("hide_notes"):
        click.echo(f"\n{answer['notes']}")


def _undo_failed_release(session: Session, answer: dict[str, Any]) -> None:
    for change in answer["objects"]:
        if change.get("deployment_id"):
            roll_back_deployment(session, change["deployment_id"])
    path, name = make_release_api_path(answer["name"]), answer["name"]
    if answer["revision"] == 1:
        send_helm_request(session, "DELETE", path, namespace=session.namespace, no_hooks=True)
        click.echo(f"release {name!r} was uninstalled", err=True)
        return
    send_helm_request(session, "POST", f"{path}/rollback", {"detach": True}, namespace=session.namespace)
    release = wait_for_release_hooks(session, name) or {"description": ""}
    click.echo(f"release {name!r} was rolled back to revision {release['description'].rpartition(' ')[2]}", err=True)

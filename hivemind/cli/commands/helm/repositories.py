"""The ``hivemind helm`` commands for chart repositories, and for inspecting, pulling and packaging charts."""

import base64
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from api.formats.helm.charts.model import ChartError
from consensus import atomic_files
from hivemind.cli.commands.helm.flags import GoFlagsCommand, HelmCommandGroup, add_ignored_and_rejected_flags
from hivemind.cli.commands.helm.sources import add_chart_source_options, add_values_options, collect_chart_values
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.password_input import password_stdin_option, read_password_from_stdin
from hivemind.cli.templates.request_commands import add_list_command
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.helm_charts import make_chart_request_fields, pack_chart, send_helm_request
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format
lazy from api.formats.helm.charts.chart_archive import Chart, extract_files, read_archive
lazy from api.formats.helm.charts.dependencies import find_locked_version, list_missing_dependencies
lazy from hivemind.client import ApiError

_FOUND = {"NAME": "name", "CHART VERSION": "version", "APP VERSION": "app_version", "DESCRIPTION": "description"}


@click.group(cls=HelmCommandGroup)
def repo() -> None:
    """Manage chart repositories."""


add_list_command(repo, "/helm/repositories", "repositories", {"NAME": "name", "URL": "url"}, "List repositories.")


@repo.command(cls=GoFlagsCommand)
@click.argument("name")
@click.argument("url")
@click.option("--username", "-u")
@click.option("--password")
@password_stdin_option
@click.option("--timeout", hidden=True)
@add_ignored_and_rejected_flags
@pass_session
def add(
    session: Session,
    name: str,
    url: str,
    username: str | None,
    password: str | None,
    password_stdin: bool,
    timeout: str | None,
) -> None:
    """Add the repository at URL (https:// or oci://), or change its credentials."""
    if password_stdin:
        password = read_password_from_stdin()
    if username is not None and password is None:
        password = click.prompt("Password", hide_input=True, err=True)
    body = {"name": name, "url": url, "username": username, "password": password}
    print_in_output_format(session.output, send_helm_request(session, "POST", "/helm/repositories", body))


@repo.command()
@click.argument("names", metavar="NAME", nargs=-1, required=True)
@pass_session
def remove(session: Session, names: Sequence[str]) -> None:
    """Remove repositories. Their releases are kept."""
    for name in names:
        print_in_output_format(
            session.output, send_helm_request(session, "DELETE", f"/helm/repositories/{path_part(name)}")
        )


@repo.command(cls=GoFlagsCommand)
@click.argument("names", metavar="[NAME]", nargs=-1)
@click.option("--timeout", hidden=True)
@add_ignored_and_rejected_flags
@pass_session
def update(session: Session, names: Sequence[str], timeout: str | None) -> None:
    """Check that the repositories are reachable. There is no cache to update: each command reads them again."""
    rows = fetch_all_rows(session, "/helm/repositories", "repositories")
    known = {row["name"]: row for row in rows if not row["is_oci"]}
    if unknown := [name for name in names if name not in {row["name"] for row in rows}]:
        raise click.UsageError(f"there is no repository {', '.join(unknown)}")
    failed = False
    for name in known if not names else [name for name in names if name in known]:
        found = send_helm_request(session, "GET", "/helm/charts", repository=name, keyword="no chart has this name")
        for warning in found["warnings"]:
            failed = True
            click.echo(f"hivemind: {warning}", err=True)
        if not found["warnings"]:
            click.echo(f"repository {name} is reachable")
    if failed:
        sys.exit(ExitCode.GENERAL)


@click.group(cls=HelmCommandGroup)
def search() -> None:
    """Search for charts."""


@search.command("repo", cls=GoFlagsCommand)
@click.argument("keyword", default="")
@click.option("--versions", "-l", "all_versions", is_flag=True, help="List all versions of each chart.")
@click.option("--version", default="", help="Only versions that meet this constraint.")
@click.option("--devel", is_flag=True, help="Include pre-releases.")
@click.option("--regexp", "-r", is_flag=True, help="Treat KEYWORD as a regular expression.")
@click.option("--fail-on-no-result", is_flag=True, help="Exit 1 if no chart matches.")
@add_ignored_and_rejected_flags
@pass_session
def search_repositories(session: Session, keyword: str, regexp: bool, fail_on_no_result: bool, **query: Any) -> None:
    """Search the added repositories for KEYWORD in chart names, descriptions and keywords."""
    try:
        pattern = re.compile(keyword if regexp else "", re.IGNORECASE)
    except re.error as error:
        raise click.UsageError(f"KEYWORD: {error}") from None
    repository, slash, rest = keyword.partition("/")
    if slash and not regexp:
        query["repository"], keyword = repository, rest
    query = {name: value for name, value in query.items() if value}
    found = send_helm_request(session, "GET", "/helm/charts", keyword="" if regexp else keyword, **query)
    for warning in found["warnings"]:
        click.echo(f"warning: {warning}", err=True)
    charts = [each for each in found["charts"] if pattern.search(f"{each['name']} {each['description']}")]
    print_in_output_format(session.output, charts, _FOUND)
    if fail_on_no_result and not charts:
        sys.exit(ExitCode.GENERAL)


@search.command("hub")
@click.argument("keyword", nargs=-1)
def search_hub(keyword: Sequence[str]) -> None:
    """Not supported: search https://artifacthub.io in a browser."""
    raise click.UsageError("search https://artifacthub.io in a browser, then add the repository that it names")


def _fetch_chart_archive(session: Session, chart: str, options: dict[str, Any]) -> bytes:
    """Return the chart as a .tgz archive, from this machine or from its repository."""
    body = make_chart_request_fields(chart, options)
    if "archive" in body:
        return base64.b64decode(body["archive"])
    body["namespace"] = session.namespace or "default"
    return base64.b64decode(send_helm_request(session, "POST", "/helm/charts/fetch", body)["archive"])


def _parse_chart_archive(archive: bytes) -> Chart:
    try:
        return read_archive(archive)
    except ChartError as error:
        raise click.UsageError(f"CHART: {error}") from None


@click.command("show", cls=GoFlagsCommand)
@click.argument("what", type=click.Choice(["all", "chart", "readme", "values", "crds"]))
@click.argument("chart")
@add_chart_source_options
@add_ignored_and_rejected_flags
@pass_session
def show_chart(session: Session, what: str, chart: str, **options: Any) -> None:
    """Print Chart.yaml, the README or the default values of CHART."""
    found = _parse_chart_archive(_fetch_chart_archive(session, chart, options))
    texts = {
        "chart": found.read_text("Chart.yaml"),
        "values": found.read_text("values.yaml"),
        "readme": found.read_text("README.md"),
    }
    texts["crds"] = "---\n".join(found.read_text(name) for name in found.files if name.startswith("crds/"))
    chosen = ("chart", "values", "readme") if what == "all" else (what,)
    click.echo("\n---\n".join(texts[name].rstrip("\n") for name in chosen if texts[name]))


@click.command(cls=GoFlagsCommand)
@click.argument("charts", metavar="CHART", nargs=-1, required=True)
@click.option("--untar", is_flag=True, help="Unpack the chart.")
@click.option("--untardir", default=".", help="Directory for --untar, relative to --destination.")
@click.option("--destination", "-d", default=".", help="Directory for the chart.")
@add_chart_source_options
@add_ignored_and_rejected_flags
@pass_session
def pull(session: Session, charts: Sequence[str], untar: bool, untardir: str, destination: str, **options: Any) -> None:
    """Download CHART (REPOSITORY/CHART, oci://… or an archive URL)."""
    for chart in charts:
        archive = _fetch_chart_archive(session, chart, options)
        found = _parse_chart_archive(archive)
        folder = Path(destination) / untardir if untar else Path(destination)
        try:
            folder.mkdir(parents=True, exist_ok=True)
            if untar:
                _extract_chart(archive, folder / _require_safe_file_name(found.name))
                continue
            path = _save_chart_archive(archive, folder)
        except OSError as error:
            raise click.UsageError(f"{error.filename or folder}: {error.strerror}") from None
        click.echo(str(path))


def _save_chart_archive(archive: bytes, folder: Path) -> Path:
    """Write a chart to `folder` as NAME-VERSION.tgz, and return its path. Raises OSError or click.UsageError."""
    chart = _parse_chart_archive(archive)
    path = folder / _require_safe_file_name(f"{chart.name}-{chart.version}.tgz")
    with atomic_files.open_replacement(path, 0o666) as file:
        file.write(archive)
    return path


def _require_safe_file_name(text: str) -> str:
    """Return a file name derived from Chart.yaml, or raise click.UsageError if it would escape the folder."""
    if "/" in text or "\0" in text or text in (".", ".."):
        raise click.UsageError(f"Chart.yaml: expected a name and a version without path separators, got {text!r}")
    return text


def _extract_chart(archive: bytes, target: Path) -> None:
    """Extract a chart into the new folder `target`, ignoring the name of the archive's top-level folder.

    Raises OSError or click.UsageError.
    """
    if target.exists():
        raise click.UsageError(f"{target} already exists")
    for name, content in extract_files(archive).items():
        path = target.joinpath(*name.split("/")[1:])
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    click.echo(str(target))


@click.command(cls=GoFlagsCommand)
@click.argument("paths", metavar="[PATH]", nargs=-1)
@click.option("--strict", is_flag=True, help="Also fail on warnings.")
@click.option("--quiet", is_flag=True, hidden=True)
@click.option("--with-subcharts", is_flag=True, hidden=True)
@add_values_options
@add_ignored_and_rejected_flags
@pass_session
def lint(
    session: Session, paths: Sequence[str], strict: bool, quiet: bool, with_subcharts: bool, **options: Any
) -> None:
    """Check that the charts at PATH (default: .) render. Exits 1 if one does not."""
    failed = 0
    values, skips = collect_chart_values(options), options["skip_schema_validation"]
    for path in paths or (".",):
        archive = pack_chart(Path(path))
        problems = []
        try:
            chart = _parse_chart_archive(archive)
            problems = list(chart.lint())
            body: dict[str, Any] = {
                "name": "test-release",
                "chart": path,
                "archive": base64.b64encode(archive).decode(),
            }
            body |= {"values": values, "skip_schema_validation": skips}
            send_helm_request(session, "POST", "/helm/templates", body)
        except (click.UsageError, InvalidInput) as error:
            problems.append(("ERROR", str(error)))
        except ApiError as error:
            if error.status != 400:
                raise
            problems.append(("ERROR", str(error)))
        failed += any(level == "ERROR" or strict for level, _ in problems)
        click.echo("\n".join([f"==> Linting {path}", *(f"[{level}] {text}" for level, text in problems)]))
    click.echo(f"\n{len(paths or (1,))} chart(s) linted, {failed} chart(s) failed")
    if failed:
        sys.exit(ExitCode.GENERAL)


@click.command(cls=GoFlagsCommand)
@click.argument("paths", metavar="PATH", nargs=-1, required=True)
@click.option("--destination", "-d", default=".", help="Directory for the archive.")
@add_ignored_and_rejected_flags
def package(paths: Sequence[str], destination: str) -> None:
    """Package the chart directory PATH as a .tgz."""
    for path in paths:
        archive = pack_chart(Path(path))
        try:
            target = _save_chart_archive(archive, Path(destination))
        except OSError as error:
            raise click.UsageError(f"{destination}: {error.strerror}") from None
        click.echo(str(target))


@click.group(cls=HelmCommandGroup)
def dependency() -> None:
    """Manage a chart's dependencies."""


@dependency.command("ls")
@click.argument("path", metavar="[PATH]", default=".")
@click.option("--output", "-o", type=click.Choice(["table", "json", "yaml"]), default="table")
def list_dependencies(path: str, output: str) -> None:
    """List the dependencies of the chart at PATH."""
    chart = _parse_chart_archive(pack_chart(Path(path)))
    absent = {each["name"] for each in list_missing_dependencies(chart)}
    rows = [
        {**{name: each.get(name, "") for name in ("name", "version", "repository")}, "status": status}
        for each in chart.dependencies
        for status in ["missing" if each["name"] in absent else "ok"]
    ]
    print_in_output_format(
        output, rows, {"NAME": "name", "VERSION": "version", "REPOSITORY": "repository", "STATUS": "status"}
    )


@dependency.command("update", cls=GoFlagsCommand)
@click.argument("path", metavar="[PATH]", default=".")
@add_ignored_and_rejected_flags
@pass_session
def update_dependencies(session: Session, path: str) -> None:
    """Download the missing dependencies of the chart at PATH to charts/."""
    folder = Path(path)
    chart = _parse_chart_archive(pack_chart(folder))
    for each in list_missing_dependencies(chart):
        place, body = str(each.get("repository") or ""), {"version": find_locked_version(chart, each)}
        if place.startswith(("@", "alias:")):
            body["chart"] = f"{place.removeprefix('@').removeprefix('alias:')}/{each['name']}"
        elif place.startswith("oci://"):
            body["chart"] = f"{place.rstrip('/')}/{each['name']}"
        elif place:
            body |= {"chart": each["name"], "repo": place}
        else:
            raise click.UsageError(f"Chart.yaml: dependency {each['name']!r}: expected a repository")
        archive = base64.b64decode(send_helm_request(session, "POST", "/helm/charts/fetch", body)["archive"])
        (folder / "charts").mkdir(exist_ok=True)
        click.echo(str(_save_chart_archive(archive, folder / "charts")))


dependency.add_command(update_dependencies, "build")
COMMANDS = (repo, search, show_chart, pull, lint, package, dependency)

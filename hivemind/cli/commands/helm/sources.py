"""The chart and the values that ``hivemind helm`` commands send."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from api.formats.helm.charts.assignments import Kind, assign
from api.formats.helm.charts.model import ChartError, overlay_values
from api.formats.text_files import decode_file
from hivemind.cli.commands.helm.flags import F
from hivemind.cli.connection.session import Session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import URLS, download, read

_SETS: tuple[tuple[str, Kind, str], ...] = (
    ("json", "json", "Set a value to JSON: a='[1,2]'."),
    ("", "typed", "Set a value: a.b=1, list[0]=x."),
    ("string", "text", "Set a value as text."),
    ("file", "file", "Set a value to a file's text."),
    ("literal", "literal", "Set a value to text in which no character has a meaning."),
)
"""The end of the flag, what it means, and its help, in the order in which Helm applies them."""


def send(session: Session, method: str, path: str, body: dict[str, Any] | None = None, **query: Any) -> dict[str, Any]:
    """Return the answer to a request. Raises ClientError."""
    return dict(session.ask(lambda client: client.request(method, path, body=body, params=query)).data)


def add_source_options(command: F) -> F:
    """Add the flags that say where the chart is."""
    options = [
        click.option("--version", default="", help="Version or constraint such as ^1.2 (default: the newest)."),
        click.option("--devel", is_flag=True, help="Also use pre-releases."),
        click.option("--repo", metavar="URL", help="Repository of CHART, if it has not been added."),
        click.option("--username", help="User of --repo."),
        click.option("--password", help="Password of --repo."),
    ]
    return combine_options(options)(command)


def add_values_options(command: F) -> F:
    """Add the flags for the chart's values."""
    options = [
        click.option(
            "--values", "-f", "files", multiple=True, metavar="FILE", help="File or URL with values (repeatable)."
        ),
        *(
            click.option(
                f"--set-{end}" if end else "--set", f"sets_{kind}", multiple=True, metavar="KEY=VALUE", help=text
            )
            for end, kind, text in _SETS
        ),
        click.option("--skip-schema-validation", is_flag=True, help="Do not check the values by the chart's schema."),
    ]
    return combine_options(options)(command)


def make_source(chart: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the body that names the chart, or has it if it is a file or a folder. Raises click.UsageError."""
    names = ("version", "devel", "repo", "username", "password")
    body = {"chart": chart, **{name: options[name] for name in names if options.get(name)}}
    path = Path(chart)
    if "repo" not in body and path.exists():
        body["archive"] = base64.b64encode(pack_chart(path)).decode()
    elif chart.startswith((".", "/")):
        raise click.UsageError(f"CHART: there is no file or folder {chart}")
    return body


def pack_chart(path: Path) -> bytes:
    """Return the chart in a file or a folder as .tgz. Raises click.UsageError."""
    from api.formats.helm.charts.folder import pack_folder

    try:
        return path.read_bytes() if path.is_file() else pack_folder(path)
    except (ChartError, OSError, ValueError) as error:
        raise click.UsageError(f"CHART: {path}: {error}") from None


def collect_values(options: dict[str, Any]) -> dict[str, Any]:
    """Collect the values of the files and flags. Raises click.UsageError."""
    values: dict[str, Any] = {}
    for file in _split_files(options["files"]):
        values = overlay_values(values, load_values(file))
    for end, kind, _ in _SETS:
        for text in options[f"sets_{kind}"]:
            try:
                assign(values, text, kind, read=_read_content)
            except ValueError as error:
                raise click.UsageError(f"--set{'-' if end else ''}{end}: {error}") from None
    return values


def _split_files(files: Sequence[str]) -> list[str]:
    """Split names of files as Helm does, which also takes ``a.yaml,b.yaml``."""
    return [part for file in files for part in ([file] if Path(file).exists() else file.split(","))]


def load_values(file: str) -> dict[str, Any]:
    """Return the values in a file or at a URL, as Helm reads them."""
    import yaml

    from api.formats import go_yaml
    from consensus.model.expansion import TooLarge

    try:
        data = download(file, "--values") if file.startswith(URLS) else read(Path(file))
        values = go_yaml.load(decode_file(data)) or {}
    except OSError as error:
        raise click.UsageError(f"--values: {file}: {error.strerror}") from error
    except TooLarge as error:
        raise click.UsageError(f"--values: {file}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        raise click.UsageError(f"--values: {file} is not YAML: {error}") from None
    if not isinstance(values, dict):
        raise click.UsageError(f"--values: {file}: expected a mapping")
    return values


def _read_content(file: str) -> str:
    try:
        return read(Path(file)).decode()
    except (OSError, UnicodeDecodeError) as error:
        raise ValueError(f"{file}: {error.strerror if isinstance(error, OSError) else error}") from None

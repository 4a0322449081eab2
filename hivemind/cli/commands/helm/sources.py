"""The options with which ``hivemind helm`` commands select a chart and set its values."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from api.formats.helm.charts.model import overlay_values
from api.formats.helm.charts.set_flags import AssignmentKind, apply_set_assignments
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.deploying.helm_charts import load_values
from hivemind.deploying.input_files import read
from hivemind.deploying.sops import SopsKeyring

_SET_FLAGS: tuple[tuple[str, AssignmentKind, str], ...] = (
    ("json", "json", "Set a JSON value: a='[1,2]'."),
    ("", "typed", "Set a value: a.b=1, list[0]=x."),
    ("string", "text", "Set a string value."),
    ("file", "file", "Set a value from a file."),
    ("literal", "literal", "Set a literal string, without parsing."),
)
"""The suffix, value kind and help text of each `--set` flag, in the order in which Helm applies them."""


def add_chart_source_options[F: Callable[..., Any]](command: F) -> F:
    """Add the flags that select the chart's version and repository."""
    options = [
        click.option("--version", default="", help="Version or constraint such as ^1.2 (default: the newest)."),
        click.option("--devel", is_flag=True, help="Include pre-releases."),
        click.option("--repo", metavar="URL", help="Repository of CHART, if it has not been added."),
        click.option("--username", help="User name for --repo."),
        click.option("--password", help="Password for --repo."),
    ]
    return combine_options(options)(command)


def add_values_options[F: Callable[..., Any]](command: F) -> F:
    """Add the flags for the chart's values."""
    options = [
        click.option(
            "--values", "-f", "files", multiple=True, metavar="FILE", help="File or URL with values (repeatable)."
        ),
        *(
            click.option(
                f"--set-{end}" if end else "--set", f"sets_{kind}", multiple=True, metavar="KEY=VALUE", help=text
            )
            for end, kind, text in _SET_FLAGS
        ),
        click.option(
            "--skip-schema-validation", is_flag=True, help="Do not validate values against the chart's schema."
        ),
    ]
    return combine_options(options)(command)


def collect_chart_values(options: dict[str, Any], keyring: SopsKeyring | None = None) -> dict[str, Any]:
    """Merge the chart values from `--values` files and `--set` flags. Raises click.UsageError."""
    values: dict[str, Any] = {}
    for file in _split_file_names(options["files"]):
        values = overlay_values(values, load_values(file, keyring))
    for end, kind, _ in _SET_FLAGS:
        for text in options[f"sets_{kind}"]:
            try:
                apply_set_assignments(values, text, kind, read=_read_text_file)
            except ValueError as error:
                raise click.UsageError(f"--set{'-' if end else ''}{end}: {error}") from None
    return values


def _split_file_names(files: Sequence[str]) -> list[str]:
    """Split comma-separated file names such as ``a.yaml,b.yaml``, as Helm does."""
    return [part for file in files for part in ([file] if Path(file).exists() else file.split(","))]


def _read_text_file(file: str) -> str:
    try:
        return read(Path(file)).decode()
    except (OSError, UnicodeDecodeError) as error:
        raise ValueError(f"{file}: {error.strerror if isinstance(error, OSError) else error}") from None

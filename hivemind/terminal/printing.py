"""Print API responses as tables for people, or as JSON or YAML for programs."""

import json
import re
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any
lazy import shlex

import click
lazy import yaml

from hivemind.terminal.control_escaping import measure_terminal_width
from hivemind.terminal.human_formats import format_if_byte_size_field, format_relative_time
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.table import (
    choose_columns_that_fit,
    compute_column_widths,
    escape_control_characters,
    lay_out_row,
    measure_display_width,
)
lazy from hivemind.terminal.go_template import render_template
lazy from hivemind.terminal.json_path import evaluate_custom_columns, render_jsonpath

_UNLIMITED_WIDTH = 2**31 - 1
_GAP = 2
"""The number of spaces between table columns."""
_COMMANDS = ("args", "command", "entrypoint")
_WORD = re.compile(r"[^\s,]+")


def print_in_output_format(
    output: str, data: Any, columns: Mapping[str, str] | None = None, *, headers: bool = True, wide: bool = False
) -> None:
    """Print `data`, a dict or a list of dicts, in the format `output` (see `Session`).

    Table output shows sizes with units and, on a terminal, relative times such as ``5m ago``.

    Args:
        columns: for a list, maps each table header to a field, with dots for nested fields. A namespace column is added
            if the rows span several namespaces. A terminal shows only the columns that fit.
        headers: whether to print the table's header line.
        wide: whether to print all columns in full, regardless of the terminal's width.
    """
    if output == "json":
        click.echo(json.dumps(data, indent=2))
    elif output == "yaml":
        click.echo(format_yaml(data), nl=False)
    elif output == "name":
        for row in data if isinstance(data, list) else [data]:
            _print_with_template("jsonpath={.metadata.name}", row, headers)
    elif "=" in output:
        _print_with_template(output, data, headers)
    elif isinstance(data, list):
        _print_table(data, columns or {}, headers, wide)
    else:
        # Print the warnings in a write's response separately. For an object that was read, they are an ordinary field.
        _print_details(
            extract_and_print_warnings(output, dict(data))
            if isinstance(data, dict) and "message" in data and "status" not in data
            else data
        )


def _print_with_template(output: str, data: Any, headers: bool) -> None:
    """Print `data` in one of kubectl's formats: ``jsonpath=…``, ``go-template=…`` or ``custom-columns=…``."""
    kind, _, chosen = output.partition("=")
    document = {"items": data} if isinstance(data, list) else data
    try:
        if kind == "go-template":
            click.echo(render_template(chosen, document), nl=False)
        elif kind == "jsonpath":
            text = render_jsonpath(chosen, document)
            click.echo(text, nl=not text.endswith("\n"))
        else:
            rows = evaluate_custom_columns(chosen, data if isinstance(data, list) else [data])
            _print_table(rows, {name: name for row in rows[:1] for name in row}, headers, wide=True)
    except ValueError as error:
        raise click.UsageError(f"-o {kind}: {error}") from None


def extract_and_print_warnings(output: str, answer: dict[str, Any]) -> dict[str, Any]:
    """For table output, remove the response's warnings and print them to standard error. Return the response.

    JSON and YAML output keep the warnings as a field.
    """
    if output == "table":
        for text in answer.pop("warnings", ()):
            warn(text)
    return answer


def format_yaml(data: Any) -> str:
    def dump(dumper: type[Any]) -> str:
        text: str = yaml.dump(data, Dumper=dumper, sort_keys=False, allow_unicode=True, width=_UNLIMITED_WIDTH)
        return text

    # libyaml is five times as fast, but escapes characters above U+FFFF, such as emoji. PyYAML itself writes
    # U+0085 so that it reads back as a space; libyaml escapes it as \N.
    text = dump(getattr(yaml, "CSafeDumper", yaml.SafeDumper))
    return dump(yaml.SafeDumper) if "\\U" in text and "\\N" not in text else text


def _print_table(rows: Sequence[Mapping[str, Any]], columns: Mapping[str, str], headers: bool, wide: bool) -> None:
    if len({row.get("namespace") for row in rows} - {None}) > 1:
        columns = {"NAMESPACE": "namespace", **columns}
    cells = [list(columns), *([_format_field(row, path) for path in columns.values()] for row in rows)]
    width = None if wide else _get_terminal_width()
    if width is not None:
        now_s = time.time()
        cells[1:] = [
            [
                cell if header == "TIME" else format_relative_time(cell, now_s)
                for header, cell in zip(columns, row, strict=True)
            ]
            for row in cells[1:]
        ]
    head, *lines = _lay_out_table(cells, width)
    # Print in a single write, because a reader such as `head -1` may exit after the first line.
    shown = [click.style(line, bold=True) for line in head] if headers else []
    if shown or lines:
        _print_lines([*shown, *(line for row in lines for line in row)])


def _lay_out_table(cells: Sequence[Sequence[str]], width: int | None) -> list[list[str]]:
    """Return the printed lines of each row. If `width` is given, include only the columns that fit."""
    if width is not None:
        kept = choose_columns_that_fit(cells, width, _GAP)
        cells = [[row[place] for place in kept] for row in cells]
    widths = compute_column_widths(cells, None if width is None else width - _GAP * (len(cells[0]) - 1))
    return [[(" " * _GAP).join(line).rstrip() for line in lay_out_row(row, widths)] for row in cells]


def _print_details(data: Mapping[str, Any]) -> None:
    """Print an object's non-empty fields, or all its fields if all are empty."""
    data = _drop_empty_fields(data) or data
    first = max(map(measure_display_width, data), default=0)
    room = None if (width := _get_terminal_width()) is None else width - first - _GAP
    for key, value in data.items():
        text = _format_detail_view_field(key, value, room)
        widths = [first, *compute_column_widths([[text]], room)]
        _print_lines(["  ".join(line).rstrip() for line in lay_out_row([key, text], widths)])


def _drop_empty_fields(data: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in data.items() if value is not None and value not in ("", [], {})}


def _format_detail_view_field(name: str, value: Any, room: int | None) -> str:
    """Format a field for the detail view: a list of mappings as a table, a mapping as lines, the rest as YAML."""
    if isinstance(value, dict):
        lines = [
            (key, format_if_byte_size_field(key, item)) for key, item in (_drop_empty_fields(value) or value).items()
        ]
        if all(_is_scalar_or_flat_list(item) for _, item in lines):
            return "\n".join(f"{escape_control_characters(key)}: {format_cell(item)}" for key, item in lines)
        return escape_control_characters(format_yaml(dict(lines)).strip())
    if isinstance(value, list) and value:
        if all(isinstance(row, dict) and all(map(_is_scalar_or_flat_list, row.values())) for row in value):
            names = list(dict.fromkeys(key for row in value for key in _drop_empty_fields(row)))
            rows = [[format_cell(format_if_byte_size_field(key, row.get(key))) for key in names] for row in value]
            header = [key.removesuffix("_id").replace("_count", "s").replace("_", " ").upper() for key in names]
            return "\n".join(line for lines in _lay_out_table([header, *rows], room) for line in lines)
        if name in _COMMANDS:
            return escape_control_characters(shlex.join(map(str, value)))
        if not all(isinstance(item, str) and _WORD.fullmatch(item) for item in value):
            return escape_control_characters(format_yaml(value).strip())
    return format_status(value) if name == "status" else format_cell(format_if_byte_size_field(name, value))


def _is_scalar_or_flat_list(value: Any) -> bool:
    """Return whether `value` is a scalar or a list of scalars."""
    return not any(isinstance(item, dict | list) for item in (value if isinstance(value, list) else [value]))


def _get_terminal_width() -> int | None:
    """Return the terminal's width, or None for a pipe, where lines are not wrapped."""
    return measure_terminal_width() if sys.stdout.isatty() else None


def _get_stdout_encoding() -> str:
    return sys.stdout.encoding or "utf-8"


def _print_lines(lines: Sequence[str]) -> None:
    """Print lines, replacing characters that the terminal's encoding lacks with question marks."""
    click.echo("\n".join(lines).encode(_get_stdout_encoding(), "replace").decode(_get_stdout_encoding()))


def get_dotted_field(row: Mapping[str, Any], path: str) -> Any:
    """Return the value at the dotted `path`. After a list, the component `count` gives its length."""
    value: Any = row
    for part in path.split("."):
        if isinstance(value, list) and part == "count":
            return len(value)
        # Testing for the abstract class alone takes several times as long, and this runs for each cell.
        value = value.get(part) if isinstance(value, (dict, Mapping)) else None
    return value


def _format_field(row: Mapping[str, Any], path: str) -> str:
    value = get_dotted_field(row, path)
    return format_status(value) if path == "status" else format_cell(value)


def format_status(status: Any) -> str:
    """Return a status for people. The API's ``scaled_down`` is "stopped", as in the dashboard."""
    return "stopped" if status == "scaled_down" else format_cell(status)


def format_cell(value: Any) -> str:
    """Format `value` as a table cell."""
    if isinstance(value, str):
        return escape_control_characters(str(value)) or "-"
    if value is None or value in ([], {}):
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return ", ".join(map(format_cell, value))
    if isinstance(value, dict):
        return ", ".join(f"{key}={item}" for key, item in value.items())
    return escape_control_characters(str(value))


def print_sentence_or_fields(output: str, answer: Any, sentence: str) -> None:
    """Print `sentence` for table output on a terminal. Otherwise print the response's fields, for scripts."""
    if output == "table" and sys.stdout.isatty():
        click.echo(escape_control_characters(sentence))
    else:
        print_in_output_format(output, answer)

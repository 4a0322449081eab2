"""The flags shared by all ``ls`` commands, which filter, sort and format the listed rows."""

import functools
import json
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

import click
from msgspec import Struct
from msgspec.structs import replace
lazy import trio

from consensus.model.namespace import DEFAULT
from hivemind.cli.connection.session import OUTPUTS, TEMPLATE_FORMAT_PREFIXES, OutputFormatType, Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.terminal.control_escaping import get_unfiltered_stream
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import format_cell, get_dotted_field, print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from hivemind.cli.inputs.label_selector import matches_selector
lazy from hivemind.system.interruptible import run_interruptible

Row = dict[str, Any]


_OUTPUTS = OutputFormatType([*OUTPUTS.choices, "wide", "name"])
_WATCH_INTERVAL_S = 2.0
_CLEAR_SCREEN = "\x1b[2J\x1b[1;1H"
_DOCKER_FIELDS = {
    "config.env": "environment",
    "config.hostname": "hostname",
    "config.labels": "labels",
    "state.startedat": "started_at",
    "state.finishedat": "finished_at",
    "mountpoint": "path",
    "spec.availability": "status",
    "state.status": "status",
    "status.addr": "address",
    "status.state": "status",
    "state.health.status": "health.status",
    "state.exitcode": "exit_code",
    "config.image": "image",
    "networksettings.ipaddress": "ip_address",
}
"""Maps the field names of `docker inspect` to Hivemind's."""
_DOCKER_COLUMNS = {
    "availability": "status",
    "container": "id",
    "cpuperc": "cpu",
    "currentstate": "status",
    "desiredstate": "status",
    "error": "message",
    "hostname": "id",
    "managerstatus": "role",
    "memusage": "memory",
    "name": "id",
    "netio": "networkin",
    "runningfor": "startedat",
    "services": "apps",
}
"""Maps Docker's list fields to Hivemind's fields or column headers.

Used if a row has no field of that name.
"""
_IP_ADDRESS_TEMPLATE = re.compile(
    r"\{\{ *range [^}]*\.NetworkSettings\.Networks *\}\}(\{\{ *\.IPAddress *\}\}\s*)\{\{ *end *\}\}"
)
"""Matches the template commonly used with Docker to print a container's IP addresses."""
_KUBECTL_SELECTOR_FIELDS = {
    "metadata.name": "name",
    "metadata.namespace": "namespace",
    "spec.nodeName": "node_id",
    "status.phase": "status",
}
"""Maps the fields of kubectl's --field-selector to Hivemind's."""
_DOCKER_STATUSES = {"exited": ("completed", "failed", "stopped"), "dead": ("lost",), "up": ("running",)}
_WHOLE_ROW_JSON = re.compile(r"\{\{\s*json\s+\.\s*\}\}")
_PLACEHOLDER = re.compile(r"\{\{\s*(?P<json>json\s+)?\.(?P<name>[\w.-]*)\s*\}\}")
_OPTIONS = (
    click.option("--quiet", "-q", is_flag=True, help="Print only names or IDs."),
    click.option("--no-headers", is_flag=True, help="Omit the table header."),
    click.option(
        "--filter",
        "-f",
        "filters",
        multiple=True,
        metavar="FIELD=VALUE",
        help="Only rows with this value; * matches any text (repeatable).",
    ),
    click.option(
        "--format",
        "template",
        metavar="TEMPLATE",
        help="Format each row with a template such as '{{.Name}} {{.Status}}'; `table TEMPLATE` adds a header, `json`"
        " prints JSON.",
    ),
    click.option("--watch", "-w", is_flag=True, help="Print the list again on each change, until Ctrl-C."),
    click.option(
        "--selector", "-l", "selectors", multiple=True, metavar="KEY=VALUE", help="Only rows with this label."
    ),
    click.option("--all-namespaces", "-A", is_flag=True, help="List all namespaces, ignoring HIVEMIND_NAMESPACE."),
)
_COMPAT_OPTIONS = (
    click.option("--no-trunc", "is_wide", is_flag=True, hidden=True),
    click.option("--all", "-a", is_flag=True, hidden=True),
    click.option("--no-stream", is_flag=True, hidden=True, expose_value=False),
    click.option("--sort-by", hidden=True),
    click.option("--show-labels", is_flag=True, hidden=True),
    click.option("--field-selector", hidden=True),
    # Omits namespace prefixes. Used by shell completion, which matches the start of a name.
    click.option("--bare", is_flag=True, hidden=True),
)
"""Hidden flags, mostly for compatibility with Docker and kubectl."""
_CREATION_TIME_FIELDS = ("created_at", "started_at", "joined_at", "timestamp")
"""The equivalents of kubectl's `creationTimestamp`. The first field that a row has is used."""


class ListView(Struct, frozen=True):
    """The settings with which an ``ls`` command filters, sorts and prints its rows.

    Attributes:
        columns: maps each table header to a field.
        readable: converts an API item to a table row.
        qualified: whether `quiet` prints names outside `default` as ``namespace/name``, the form that commands accept.
        optional: the headers of columns that are hidden if no row has a value for them.
    """

    columns: Mapping[str, str]
    readable: Callable[[Row], Row]
    quiet: bool
    no_headers: bool
    filters: Sequence[str]
    template: str | None
    selectors: Sequence[str] = ()
    sort_by: str | None = None
    qualified: bool = False
    optional: Collection[str] = ()

    @classmethod
    def from_template(cls, template: str) -> ListView:
        """Create a view that prints only the fields named in `template`."""
        return cls({}, lambda row: row, quiet=False, no_headers=False, filters=(), template=template)

    def print(self, output: str, rows: Sequence[Row]) -> None:
        """Filter and print the rows. Raises click.UsageError if a flag names an unknown field."""
        rows = self.filter_rows(rows)
        if output in ("json", "yaml") or output.startswith(TEMPLATE_FORMAT_PREFIXES):
            print_in_output_format(output, rows, headers=not self.no_headers)
            return
        cells = list(map(self.readable, rows))
        if self.quiet or output == "name":
            for row in cells:
                click.echo(self._format_row_name(row))
        elif self.template is not None and (self.template == "json" or _WHOLE_ROW_JSON.fullmatch(self.template)):
            for item in rows:
                click.echo(json.dumps(item))
        elif self.template is not None:
            self._print_template(self.template, cells)
        else:
            columns = {
                header: path
                for header, path in self.columns.items()
                if header not in self.optional or any(get_dotted_field(row, path) is not None for row in cells)
            }
            print_in_output_format("table", cells, columns, headers=not self.no_headers, wide=output == "wide")

    def _format_row_name(self, row: Row) -> str:
        path = next(iter(self.columns.values()))
        outside = self.qualified and path == "name" and row.get("namespace") not in (None, DEFAULT)
        return f"{row['namespace']}/{row['name']}" if outside else format_cell(get_dotted_field(row, path))

    def filter_rows(self, rows: Sequence[Row]) -> list[Row]:
        wanted = [text.partition("=") for text in self.filters]
        for name, equals, _ in wanted:
            if not name or not equals:
                raise click.UsageError(f"--filter: expected FIELD=VALUE, got {name!r}")

        def chosen(row: Row) -> bool:
            return all(self._matches_filter(row, name, value) for name, _, value in wanted) and all(
                self._matches_selector(row, text) for text in self.selectors
            )

        found = list(filter(chosen, rows))
        return found if self.sort_by is None else self._sort_rows(found, self.sort_by)

    def _sort_rows(self, rows: list[Row], path: str) -> list[Row]:
        """Sort the rows by the field `path`, which may be in kubectl's form, such as ``{.metadata.name}``."""
        name = path.strip("{}").removeprefix(".").removeprefix("metadata.")

        def key(row: Row) -> tuple[bool, Any]:
            times = (
                [each for each in _CREATION_TIME_FIELDS if each in row] if name.lower().endswith("timestamp") else []
            )
            value = self._get_value("--sort-by", row, times[0] if times else name)
            return value is None, value if isinstance(value, int | float) else format_cell(value)

        return sorted(rows, key=key)

    def _matches_filter(self, row: Row, name: str, value: str) -> bool:
        match name, value:
            # Docker filters that do not correspond to a field.
            case "ancestor", _ if "image" in row:
                return row["image"] == value or str(row["image"]).startswith(f"{value}:")
            case "publish" | "expose", _ if "ports" in row:
                port = "host_port" if name == "publish" else "container_port"
                return any(value.partition("/")[0] == str(each[port]) for each in row["ports"])
            case "dangling", "true" | "false" if "used_by" in row:
                return bool(row["used_by"]) != (value == "true")
            case "status", "stopped" if row.get("status") == "scaled_down":
                return True
            case "status", _ if value in _DOCKER_STATUSES:
                return row.get("status") in _DOCKER_STATUSES[value]
            # Also match the `responsible` field, as the API does, so that an admin who removes a user can find every
            # resource that depends on that user.
            case "owner", _ if _matches_glob(row.get("responsible", []), value):
                return True
        # As with Docker, filtering by an app's name also finds its containers.
        is_of_app = name == "name" and "app" in row and _matches_glob(row["app"], value)
        return is_of_app or _matches_glob(self._get_value("--filter", row, name), value)

    def _matches_selector(self, row: Row, selector: str) -> bool:
        """Return whether a row matches a label selector.

        The row's own fields count as labels too, so ``app=web`` matches the containers of the app web.
        """

        def label(key: str) -> str | None:
            if "labels" not in row and key not in row:
                raise click.UsageError("--selector: these rows have no labels")
            labels = row.get("labels") or {}
            return labels.get(key, str(row[key]) if key in row else None)

        try:
            return matches_selector(selector, label)
        except ValueError as error:
            raise click.UsageError(f"--selector: {error}") from None

    def _print_template(self, template: str, rows: Sequence[Row]) -> None:
        """Print the rows using a Docker ``--format`` template. Only field references are supported."""
        table = template.startswith("table ")
        template = _IP_ADDRESS_TEMPLATE.sub(r"\1", template.removeprefix("table "))
        template = template.replace("\\t", "\t").replace("\\n", "\n")
        if "{{" in _PLACEHOLDER.sub("", template):
            advice = "-o go-template knows `range` and `if`"
            raise click.UsageError(f"--format: expected fields such as {{{{.Name}}}}, got {template!r}; {advice}")
        if table:
            names = [match["name"] for match in _PLACEHOLDER.finditer(template)]
            cells = [{name: self._get_value("--format", row, name) for name in names} for row in rows]
            print_in_output_format("table", cells, {name.upper(): name for name in names}, headers=not self.no_headers)
            return
        for row in rows:
            click.echo(self._render_template(template, row))

    def _render_template(self, template: str, row: Row) -> str:
        template = _WHOLE_ROW_JSON.sub(lambda match: json.dumps(row), template)

        def text(match: re.Match[str]) -> str:
            value = self._get_value("--format", row, match["name"])
            return json.dumps(value) if match["json"] else format_cell(value)

        return _PLACEHOLDER.sub(text, template)

    def _get_value(self, flag: str, row: Row, name: str) -> Any:
        """Return a row's value for `name`, which is a JSON field name, its Docker equivalent, or a column header."""
        if name.lower() == "state.running":
            return str(row.get("status") == "running").lower()
        if name.lower() == "health" and isinstance(row.get("health"), Mapping):
            return row["health"]["status"]
        name = _DOCKER_FIELDS.get(name.lower(), name)
        known = {_normalise_field_name(header): path for header, path in self.columns.items()}
        known |= {_normalise_field_name(key).removesuffix("s"): key for key in row} | {
            _normalise_field_name(key): key for key in row
        }
        whole, (head, dot, rest) = (
            known.get(_normalise_field_name(name)) or known.get(_normalise_field_name(name).removesuffix("s")),
            name.partition("."),
        )
        if whole is None:
            whole = known.get(_DOCKER_COLUMNS.get(_normalise_field_name(name), ""))
        if whole is not None:
            return get_dotted_field(row, whole)
        if dot and (first := known.get(_normalise_field_name(head))) is not None:
            return get_dotted_field(row, f"{first}.{rest}")
        raise click.UsageError(f"{flag}: there is no field {name!r}; there are {', '.join(row)}")


def _explain_empty_list(session: Session, rows: Sequence[Row]) -> str:
    """Return a message that explains why a list is empty."""
    if rows:
        return f"none of {len(rows)} has these values"
    return "none" if session.namespace is None else f"none in namespace {session.namespace!r}"


def _normalise_field_name(name: str) -> str:
    return re.sub(r"[^a-z0-9.]", "", name.lower())


def _matches_glob(value: Any, wanted: str) -> bool:
    """Return whether `value`, or any of its items, matches the glob pattern `wanted`.

    A mapping's entries match both as ``KEY`` and as ``KEY=VALUE``.
    """
    return any(fnmatchcase(text, wanted) for text in _list_matchable_strings(value))


def _list_matchable_strings(value: Any) -> Iterator[str]:
    if isinstance(value, Mapping):
        yield from value
        yield from (f"{key}={item}" for key, item in value.items())
    elif isinstance(value, list):
        for item in value:
            yield from _list_matchable_strings(item)
    elif value is None:
        yield ""
    else:
        yield str(value).lower() if isinstance(value, bool) else str(value)


def as_list_command(
    columns: Mapping[str, str],
    *,
    readable: Callable[[Row], Row] = lambda row: row,
    notes: Callable[[Sequence[Row]], Iterable[str]] = lambda rows: (),
    qualified: bool = False,
    choose_columns: Callable[..., Mapping[str, str]] | None = None,
    fit_columns: Callable[[Sequence[Row]], Mapping[str, str]] | None = None,
    optional: Collection[str] = (),
) -> Callable[[Callable[..., Sequence[Row]]], Callable[..., None]]:
    """Return a decorator that turns a function returning rows into the callback of an ``ls`` command.

    The decorator adds the list flags and `pass_session`. The function receives a session whose output is never ``wide``
    or ``name``.

    `columns`, `readable`, `qualified` and `optional` are described in `ListView`. `notes` returns lines to print below
    the table on a terminal. Two callbacks can replace `columns`: `choose_columns` is called with the command's own
    options, and `fit_columns` with the rows.
    """

    def decorate(read: Callable[..., Sequence[Row]]) -> Callable[..., None]:
        @functools.wraps(read)
        def ls(
            session: Session,
            /,
            quiet: bool,
            no_headers: bool,
            filters: Sequence[str],
            template: str | None,
            watch: bool,
            selectors: Sequence[str],
            all_namespaces: bool,
            is_wide: bool,
            sort_by: str | None,
            show_labels: bool,
            field_selector: str | None,
            bare: bool,
            **options: Any,
        ) -> None:
            del options["all"]  # Only `container ls` reads it, from the context.
            filters = [*filters, *_translate_field_selector(field_selector)]
            chosen = columns if choose_columns is None else choose_columns(**options)
            shown = _add_label_column(chosen) if show_labels else chosen
            view = ListView(
                shown, readable, quiet, no_headers, filters, template, selectors, sort_by, optional=optional
            )
            if is_wide and session.output == "table":
                session = replace(session, output="wide")
            if all_namespaces:
                session = replace(session, namespace=None)
            view = replace(view, qualified=qualified and session.namespace is None and not bare)
            own = session if session.output not in ("wide", "name") else replace(session, output="table")

            def write(rows: Sequence[Row]) -> None:
                fitted = view if fit_columns is None else replace(view, columns=fit_columns(rows))
                fitted.print(session.output, rows)
                if session.output == "table" and not quiet and template is None and sys.stdout.isatty():
                    found = fitted.filter_rows(rows)
                    for note in (*(() if found else [_explain_empty_list(session, rows)]), *notes(found)):
                        print_note(escape_control_characters(note))

            if watch:
                _watch_and_reprint_rows(lambda: read(own, **options), write)
            else:
                write(read(own, **options))

        return combine_options((*_OPTIONS, *_COMPAT_OPTIONS))(pass_session(ls, outputs=_OUTPUTS))

    return decorate


def _translate_field_selector(fields: str | None) -> Iterator[str]:
    """Translate kubectl's ``status.phase=Running,spec.nodeName=node-1`` to filters."""
    for text in (fields or "").split(",") if fields else ():
        name, _, value = text.replace("==", "=").partition("=")
        if name not in _KUBECTL_SELECTOR_FIELDS:
            raise click.UsageError(
                f"--field-selector: expected {', '.join(_KUBECTL_SELECTOR_FIELDS)}, got {name!r}; --filter knows others"
            )
        yield f"{_KUBECTL_SELECTOR_FIELDS[name]}={value.lower()}"


def _add_label_column(columns: Mapping[str, str]) -> Mapping[str, str]:
    """Insert the LABELS column in second place, because narrow terminals show only the first columns."""
    (first, *others) = columns.items()
    return dict([first, ("LABELS", "labels"), *others])


def _watch_and_reprint_rows(read: Callable[[], Sequence[Row]], write: Callable[[Sequence[Row]], None]) -> None:
    before: Sequence[Row] | None = None
    try:
        while True:
            rows = read()
            if rows != before:
                click.echo(_CLEAR_SCREEN if sys.stdout.isatty() else "", get_unfiltered_stream(sys.stdout), nl=False)
                write(rows)
            before = rows
            run_interruptible(trio.sleep, _WATCH_INTERVAL_S)
    except KeyboardInterrupt:
        click.echo()

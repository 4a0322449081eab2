"""Lazy parser for a Helm repository's ``index.yaml``. Pure.

Some indexes are 15 MB, and take half a minute to parse. So only the requested entries are parsed. This runs in worker
threads, but a long regex search would still block the event loop, so each search here is confined to one chart.
"""

import re
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import Struct

from api.formats.helm.charts.chart_archive import parse_yaml
from api.formats.helm.charts.model import ChartError, ChartSearchCriteria, ChartVersion
from api.formats.helm.charts.versions import filter_versions, find_newest_matching

_INDENTED = re.compile(rb"(\n +)[^ #\n]")
_VERSION = re.compile(rb"""(?:- |\n)( *)version: *["']?([^"'\s]+)""")


class _UnparsedChartEntries(Struct, frozen=True):
    """The unparsed block of index lines for one chart."""

    name: str
    block: bytes

    def items(self) -> dict[str, bytes | dict[str, Any]]:
        """Return the chart's entries, keyed by version. For most indexes, they are still unparsed text."""
        head, _, rest = self.block.partition(b"\n")
        dash = re.match(rb" *- ", rest)
        if head.strip().endswith(b":") and dash is not None:
            starts = [match.start() for match in re.finditer(rb"^" + dash[0], rest, re.MULTILINE)]
            items = [rest[start:end] for start, end in zip(starts, [*starts[1:], len(rest)], strict=True)]
            versions = [_read_entry_version(item, len(dash[0])) for item in items]
            if None not in versions:
                return {str(version): item for version, item in zip(versions, items, strict=True)}
        mapping = parse_yaml(self.block, "index.yaml")
        return {str(each.get("version")): each for each in next(iter(mapping.values())) or ()}


class _JsonIndex(Struct, frozen=True):
    entries: dict[str, list[dict[str, msgspec.Raw]]]


def _read_entry_version(item: bytes, depth: int) -> str | None:
    """Extract the version from an entry's text, in which the keys are indented by `depth` characters."""
    for match in _VERSION.finditer(item):
        is_first = match.start() + 2 == depth
        if is_first or (match[0].startswith(b"\n") and len(match[1]) == depth):
            return match[2].decode(errors="replace")
    return None


def convert_json_index_to_lines(index: bytes) -> bytes:
    """Convert a JSON index, as `helm repo index --json` writes it, to one field per line. YAML is returned as is.

    Raises ChartError.
    """
    if not index.lstrip().startswith(b"{"):
        return index
    try:
        charts = msgspec.json.decode(index, type=_JsonIndex).entries
    except msgspec.MsgspecError as error:
        raise ChartError(f"index.yaml: {error}") from None
    lines = [b"entries:"]
    for name, versions in charts.items():
        lines.append(b"  %s:" % msgspec.json.encode(name))
        for version in versions:
            fields = [b"%s: %s" % (field.encode(), value) for field, value in version.items()]
            lines += [(b"    " if number else b"  - ") + field for number, field in enumerate(fields)]
    return b"\n".join(lines) + b"\n"


def find_chart_entries(index: bytes, chart: str) -> dict[str, bytes | dict[str, Any]]:
    """Return the entries of `chart`, keyed by version, or {} if there is no such chart. Raises ChartError.

    `parse_entry` parses each of them.
    """
    top, indent = _locate_entries_section(index)
    heads = (indent + quote + chart.encode() + quote + b":" for quote in (b"", b'"', b"'") if indent)
    start = next((found for head in heads if (found := index.find(head, top)) >= 0), None)
    return {} if start is None else _UnparsedChartEntries(chart, _extract_chart_block(index, indent, start)).items()


def parse_entry(found: bytes | dict[str, Any]) -> dict[str, Any]:
    """Parse an entry of an index. Raises ChartError."""
    if isinstance(found, dict):
        return found
    item = parse_yaml(found, "index.yaml")[0]
    return item if isinstance(item, dict) else {}


def _parse_search_fields(found: bytes | dict[str, Any]) -> dict[str, Any]:
    """Parse only the fields of an entry that search results show, which makes searches twice as fast."""
    if isinstance(found, dict):
        return found
    dash = found[: found.find(b"- ") + 2]
    lines = b" " * len(dash) + found[len(dash) :]
    # A value continues on lines that are indented deeper, or that are list items or empty.
    indent = b"^ {%d}" % len(dash)
    fields = re.finditer(
        indent + rb"(?:appVersion|deprecated|description|keywords):.*(?:\n(?: *$|%s[ -]).*)*" % indent[1:],
        lines,
        re.MULTILINE,
    )
    text = b"\n".join(field[0] for field in fields)
    return parse_yaml(text, "index.yaml") or parse_entry(found)


def search(index: bytes, wanted: ChartSearchCriteria) -> Iterator[ChartVersion]:
    """Yield the matching chart versions, sorted by name and then newest first. Raises ChartError."""
    keyword = wanted.keyword.lower()
    for chart in sorted(_list_charts(index), key=lambda chart: chart.name):
        if keyword.encode() not in chart.block.lower():
            continue
        items = chart.items()
        versions = filter_versions(items, wanted.version, devel=wanted.devel)
        for version in versions if wanted.all_versions else versions[:1]:
            item = _parse_search_fields(items[version])
            texts = (chart.name, str(item.get("description") or ""), *map(str, item.get("keywords") or ()))
            if not any(keyword in text.lower() for text in texts):
                break
            yield ChartVersion(
                name=chart.name,
                version=version,
                app_version=str(item.get("appVersion") or ""),
                description=texts[1],
                deprecated=bool(item.get("deprecated")),
            )


def choose_newest_matching_version(
    index: bytes, chart: str, version: str, *, devel: bool = False
) -> tuple[str, dict[str, Any]] | None:
    """Return the newest version of `chart` that satisfies `version`, with its entry; None if the chart is unknown.

    Raises ChartError, listing the available versions, if none satisfies the constraint.
    """
    found = find_chart_entries(index, chart)
    if not found:
        return None
    best = find_newest_matching(found, version, devel=devel)
    if best is None:
        raise make_missing_version_error(chart, version, found)
    return best, parse_entry(found[best])


def make_missing_version_error(chart: str, version: str, known: Any) -> ChartError:
    some = ", ".join(list(known)[:10]) or "none"
    return ChartError(f"chart {chart!r} has no version {version or 'that is a release'}; there are: {some}")


def _locate_entries_section(index: bytes) -> tuple[int, bytes]:
    """Return the offset of `entries`, and the newline and indent before each chart name (b"" if there are none)."""
    top = 0 if index.startswith(b"entries:") else index.find(b"\nentries:") + 1
    if not index.startswith(b"entries:", top):
        raise ChartError("index.yaml: expected `entries`")
    first = _INDENTED.search(index, top)
    return top, b"" if first is None else first[1]


def _extract_chart_block(index: bytes, indent: bytes, start: int) -> bytes:
    """Return one chart's block of lines. `start` is the offset of the newline before its name."""
    # The block ends at the next key of the same depth. Its items may begin at that depth, too.
    end = re.compile(rb"^(?! )|^" + indent.strip(b"\n") + rb"(?![ #-])", re.MULTILINE).search(index, start + 2)
    return index[start + 1 : None if end is None else end.start()]


def _list_charts(index: bytes) -> Iterator[_UnparsedChartEntries]:
    start, indent = _locate_entries_section(index)
    if not indent:
        return
    start = index.find(indent, start)
    while start >= 0:
        block = _extract_chart_block(index, indent, start)
        name = block.partition(b":")[0].strip().strip(b"\"'")
        if name and not name.startswith(b"#"):
            yield _UnparsedChartEntries(name.decode(errors="replace"), block)
        start += len(block)
        if not index.startswith(indent, start) or index[start + len(indent) : start + len(indent) + 1] in (b"", b" "):
            return

"""Tests human-readable tables and details, wrapped to the terminal width."""

import time
from datetime import UTC, datetime

import pytest
import yaml

from hivemind.terminal import printing as output
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.table import measure_display_width

COLUMNS = {"ID": "id", "NAME": "about.name", "USED BY": "used_by"}


def test_a_table_is_as_wide_as_its_cells(capsys: pytest.CaptureFixture[str]) -> None:
    rows = [
        {"id": "a", "about": {"name": "漢字"}, "used_by": ["web", "db"]},
        {"id": "web.1.abc", "about": {}, "used_by": []},
        {"id": ":key:", "about": {"name": "[/red] \x1b[31m\tü"}},
    ]
    print_in_output_format("table", rows, COLUMNS)
    assert capsys.readouterr().out == (
        "ID         NAME               USED BY\n"
        "a          漢字               web, db\n"
        "web.1.abc  -                  -\n"
        ":key:      [/red] \\x1b[31m ü  -\n"
    )
    print_in_output_format("table", [], COLUMNS)
    assert capsys.readouterr().out.split() == ["ID", "NAME", "USED", "BY"]


def test_a_terminal_shows_only_the_columns_that_fit(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """No ID and no word is broken."""
    monkeypatch.setattr(output, "_get_terminal_width", lambda: 30)
    rows = [{"id": "web.1.d05bb500bb", "about": {"name": "waits for a node"}, "node": "node-1", "empty": None}]
    columns = {"ID": "id", "EMPTY": "empty", "WHY": "about.name", "NODE": "node"}
    print_in_output_format("table", rows, columns)
    assert capsys.readouterr().out.splitlines() == [
        "ID                WHY",
        "web.1.d05bb500bb  waits for a",
        "                  node",
    ]
    print_in_output_format("table", rows, columns, headers=False, wide=True)
    assert capsys.readouterr().out == "web.1.d05bb500bb  -      waits for a node  node-1\n"


def test_rows_of_several_namespaces_get_a_namespace_column(capsys: pytest.CaptureFixture[str]) -> None:
    rows = [{"name": "web", "namespace": "default"}, {"name": "web", "namespace": "shop"}]
    print_in_output_format("table", rows, {"NAME": "name"})
    assert capsys.readouterr().out.split()[:2] == ["NAMESPACE", "NAME"]
    print_in_output_format("table", rows[1:], {"NAME": "name"})
    assert capsys.readouterr().out.split()[0] == "NAME"


@pytest.mark.parametrize("width", [5, 20, 31, 60])
def test_a_narrow_terminal_wraps_cells_without_losing_text(
    width: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "_get_terminal_width", lambda: width)
    words = "one two three 漢字漢字漢字 twenty-five-letters-long\nfive"
    print_in_output_format("table", [{"id": "n", "about": {"name": words}, "used_by": ["db"]}], COLUMNS)
    lines = capsys.readouterr().out.splitlines()
    assert max(map(measure_display_width, lines)) <= max(width, 11)
    print_in_output_format("details", {"id": "n", "words": words, "env": {"A": "b" * 30}})
    text = capsys.readouterr().out
    assert max(map(measure_display_width, text.splitlines())) <= max(width, 9)
    assert "".join(words.split()) in "".join(text.replace("words", "").split())


def test_text_of_users_is_printed_unchanged(capsys: pytest.CaptureFixture[str]) -> None:
    greeting = "Grüße, 漢字 🎉, " + "and a long line " * 10 + "!"
    details = {"name": "web", "env": {"GREETING": greeting}, "command": ["sh", "-c", greeting]}
    print_in_output_format("table", details)
    assert capsys.readouterr().out.count(greeting) == 2
    print_in_output_format("yaml", details)
    text = capsys.readouterr().out
    assert text.count(greeting) == 2
    assert yaml.safe_load(text) == details


def test_details_show_only_fields_that_are_set(capsys: pytest.CaptureFixture[str]) -> None:
    containers = [
        {"id": "web.1", "node_id": "node-1", "message": "", "started_at": None},
        {"id": "web.2", "node_id": None, "message": "no node fits", "started_at": None},
    ]
    resources = {"memory_total": 25 << 30, "cpu_total": 2.0, "cpu_limit": None}
    print_in_output_format(
        "table",
        {
            "name": "web",
            "note": "",
            "domains": ["a.test"],
            "resources": resources,
            "args": ["sh", "-c", "a b"],
            "containers": containers,
        },
    )
    assert capsys.readouterr().out.splitlines() == [
        "name        web",
        "domains     a.test",
        "resources   memory_total: 25.0GiB",
        "            cpu_total: 2.0",
        "args        sh -c 'a b'",
        "containers  ID     NODE    MESSAGE",
        "            web.1  node-1  -",
        "            web.2  -       no node fits",
    ]


def test_times_on_a_terminal_are_relative(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = datetime(2026, 5, 4, 12, tzinfo=UTC).timestamp()
    monkeypatch.setattr(output, "_get_terminal_width", lambda: 80)
    monkeypatch.setattr(output.time, "time", lambda: now_s)
    for moment, text in (
        ("2026-05-04T11:59:59.5Z", "0s ago"),
        ("2026-05-04T11:58:30Z", "90s ago"),
        ("2026-05-04T09:59:59.123Z", "2h ago"),
        ("2026-07-04T12:00:01Z", "in 61d"),
        ("tomorrow", "tomorrow"),
    ):
        print_in_output_format("table", [{"at": moment}], {"CREATED": "at"}, headers=False)
        assert capsys.readouterr().out == f"{text}\n"
    print_in_output_format("table", [{"at": "2026-05-04T09:59:59.123Z"}], {"CREATED": "at"}, headers=False, wide=True)
    assert capsys.readouterr().out == "2026-05-04T09:59:59.123Z\n"


@pytest.mark.slow
def test_a_large_table_takes_about_as_long_as_its_json(capsys: pytest.CaptureFixture[str]) -> None:
    """The tables of `rich` took 40 times as long."""
    rows = [{"id": f"v{number}", "about": {"name": "data"}, "used_by": ["web", "db"]} for number in range(5000)]

    def took(form: str) -> float:
        # On a busy machine, the longer of the two is interrupted more often, so elapsed times would not compare.
        began = time.thread_time()
        print_in_output_format(form, rows, COLUMNS)
        capsys.readouterr()
        return time.thread_time() - began

    times = [(took("table"), took("json")) for _ in range(5)]
    assert min(table / json for table, json in times) < 6


def test_a_total_is_a_count(capsys: pytest.CaptureFixture[str]) -> None:
    print_in_output_format("table", {"drain": {"total": 3, "disk_total": 3}})
    assert capsys.readouterr().out.split() == ["drain", "total:", "3", "disk_total:", "3B"]

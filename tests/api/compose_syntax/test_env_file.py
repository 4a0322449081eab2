"""Tests the parsing of `.env` files, as Docker Compose's documentation defines them."""

import pytest

from api.compose_syntax.env_file import parse_env_file_for_import
from api.compose_syntax.errors import ComposeError


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=VAL", "VAL"),
        ("A=", ""),
        ("  export A = VAL  ", "VAL"),
        ("A=VAL # comment", "VAL"),
        ("A=VAL# not a comment", "VAL# not a comment"),
        ("A=#s3cret", "#s3cret"),
        ("A=a b=c", "a b=c"),
        ("A='VAL' # comment", "VAL"),
        ('A="VAL # not a comment"', "VAL # not a comment"),
        (r"A='Let\'s go!'", "Let's go!"),
        (r'A="{\"hello\": \"json\"}"', '{"hello": "json"}'),
        (r'A="some\tvalue\n"', "some\tvalue\n"),
        (r"A='some\tvalue'", r"some\tvalue"),
        (r"A=C:\new\table", r"C:\new\table"),
        ('A="two\nlines"', "two\nlines"),
        ("A='$OTHER ${OTHER}'", "$OTHER ${OTHER}"),
        (r'A="\$OTHER"', "$OTHER"),
        ("A=$5 100$ a$2b$12$3", "$5 100$ a$2b$12$3"),
        ("A=it's", "it's"),
        ("# A=1\n\n   # B=2\nA=3", "3"),
        ("A=1\r\nB=2\r\n", "1"),
        ("A=1\nA=2", "2"),
    ],
)
def test_env_file_values_are_parsed(line: str, value: str) -> None:
    assert parse_env_file_for_import(line)["A"] == value
    assert parse_env_file_for_import(f"Z=first\r\n{line}\r\nB=next")["B"] == "next"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=1\nhunter2", "line 2: expected NAME=VALUE"),
        ("A=1\nB='hunter2\nC=3", "line 2: the quotation mark ' of B is never closed"),
        ('A="hunter2"x', "line 1: A has text after its closing quotation mark"),
        ("A=“hunter2”", "line 1: A begins with the quotation mark “: use \" or '"),
        ("A=hunter2$B", "line 1: A has a $ before a name: --expand inserts"),
        ("1A=hunter2", "line 1: expected NAME=VALUE"),
    ],
)
def test_a_malformed_line_is_reported_without_its_value(text: str, message: str) -> None:
    with pytest.raises(ComposeError) as caught:
        parse_env_file_for_import(text)
    assert str(caught.value).startswith(message)
    assert "hunter2" not in str(caught.value)


def test_references_are_inserted_or_kept_as_text() -> None:
    text = 'USER=bob\nURL="postgres://${USER}:$USER@db"\n'
    assert parse_env_file_for_import(text, expand=True)["URL"] == "postgres://bob:bob@db"
    assert parse_env_file_for_import(text, expand=False)["URL"] == "postgres://${USER}:$USER@db"
    with pytest.raises(ComposeError, match=r"line 1: A refers to \$NONE, which the file does not set before"):
        parse_env_file_for_import("A=$NONE", expand=True)

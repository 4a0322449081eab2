"""Tests how the CLI reads and sends secret values."""

from pathlib import Path

import click
import pytest

from hivemind.cli.commands.config.secret import _map_secret_names_to_variables
from hivemind.cli.inputs.secret_and_config_input import encode_data_field, read_secret_value


@pytest.mark.parametrize(
    ("data", "value"),
    [
        (b"hunter2\n", b"hunter2"),
        (b"hunter2\r\n", b"hunter2"),
        (b"hunter2\n\n", b"hunter2\n\n"),
        (b"-----BEGIN-----\nkey\n", b"-----BEGIN-----\nkey\n"),
        (b"hunter2", b"hunter2"),
        (b"\n", b"\n"),
    ],
)
def test_a_trailing_newline_is_removed_only_from_a_single_line_with_a_notice(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], data: bytes, value: bytes
) -> None:
    file = tmp_path / "value"
    file.write_bytes(data)
    assert read_secret_value(file, keep_newline=False) == value
    assert ("--keep-newline" in capsys.readouterr().err) is (data != value)
    assert read_secret_value(file, keep_newline=True) == data


def test_binary_values_are_sent_in_base64() -> None:
    assert encode_data_field("value", "ä".encode()) == {"value": "ä"}
    assert encode_data_field("value", b"\xff") == {"value": "/w==", "encoding": "base64"}


def test_variables_become_names_of_secrets() -> None:
    assert _map_secret_names_to_variables({"DB_PASSWORD": "x", "EMPTY": "", "_KEY": "y"}, "shop-") == {
        "shop-db_password": "DB_PASSWORD",
        "shop-key": "_KEY",
    }
    with pytest.raises(click.UsageError, match="A and a would be the same secret, 'a'"):
        _map_secret_names_to_variables({"A": "1", "a": "2"}, "")

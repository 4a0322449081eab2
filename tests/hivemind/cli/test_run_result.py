"""Tests the CLI's result line for a pipeline run."""

import click
import pytest

from hivemind.cli.waits.run_logs import report_run_result


@pytest.mark.parametrize(("message", "text"), [("", "run r: canceled"), ("why", "run r: canceled: why")])
def test_a_colon_is_always_followed_by_a_reason(message: str, text: str) -> None:
    with pytest.raises(click.ClickException) as raised:
        report_run_result({"id": "r", "status": "canceled", "message": message}, to_stderr=True)
    assert raised.value.message == text

"""``hivemind help``: topics and commands."""

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from hivemind.manual.pages import load_pages
from hivemind.terminal.notes_and_exit_codes import ExitCode


def run_help(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(cli, ["help", *words], env={"COLUMNS": "80"})
    return result.exit_code, result.output


@pytest.mark.parametrize("page", load_pages(), ids=lambda page: page.topic)
def test_pages_fit_80_columns(page: object) -> None:
    """Code is not folded, and neither are words in it."""
    code, text = run_help("--manual", page.topic)
    wide = [
        line for line in text.splitlines() if len(line) > 80 and not line.startswith("    ") and " " in line.strip("`")
    ]
    assert (code, wide) == (0, [])
    assert text.startswith(f"{page.title}\n")


def test_help_shows_topics_and_commands() -> None:
    code, text = run_help()
    assert code == 0
    assert all(page.topic in text for page in load_pages())
    assert "Usage: hivemind app scale" in run_help("app", "scale")[1]
    assert "Usage: hivemind volume " in run_help("volume")[1]
    assert "`hivemind help --manual helm`" in run_help("helm")[1]
    assert run_help("disk", "space") == run_help("disk-space")


def test_the_topic_of_a_section_shows_only_that_section() -> None:
    code, text = run_help("gpus")
    assert (code, text.splitlines()[0]) == (0, "GPUs and other devices")
    assert "\nDevice scheduling\n" in text
    assert "\nNamespaces\n" not in text
    assert "This is a section of `hivemind help --manual apps`." in text


@pytest.mark.parametrize(
    ("typed", "hint"),
    [("volums", "volumes"), ("WireGuard", "networking"), ("upgrade", "upgrading"), ("sclae", "scale")],
)
def test_a_misspelled_topic_gets_a_suggestion(typed: str, hint: str) -> None:
    code, text = run_help(typed)
    assert (code, f"`hivemind help {hint}`" in text) == (ExitCode.USAGE, True), text

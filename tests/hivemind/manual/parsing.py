"""Which commands the pages name, and whether the command line accepts them."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from unittest.mock import patch

import click

from hivemind.cli.main import cli
from tests.hivemind.manual.shell import PAGES, blocks, simple_commands, spans, typed


@contextmanager
def lenient() -> Iterator[None]:
    """Files in examples need not exist, and nothing is asked."""
    with ExitStack() as stack:
        for kind in (click.File, click.Path):
            stack.enter_context(patch.object(kind, "convert", lambda self, value, param, context: value))
        stack.enter_context(patch.object(click.Option, "prompt_for_value", lambda self, context: "answer"))
        stack.enter_context(
            patch("hivemind.system.secret_files._read_limited_bytes", lambda path, limit=None: b"secret")
        )
        yield


def parse(words: Sequence[str]) -> None:
    """Parses `words` as arguments of `hivemind`, without a call. Raises click.UsageError."""
    command: click.Command = cli
    context = cli.make_context("hivemind", list(words))
    while isinstance(command, click.Group):
        rest = [*context._protected_args, *context.args]
        if not rest:
            break
        name, found, rest = command.resolve_command(context, rest)
        assert found is not None
        command = found
        context = command.make_context(name, rest, parent=context)


def find_usage_error(words: Sequence[str]) -> str | None:
    try:
        parse(words)
    except click.exceptions.Exit, click.exceptions.NoArgsIsHelpError:
        return None
    except click.UsageError as error:
        return error.format_message()
    return None


def of_blocks(page: Path, prompts: str = "$#") -> Iterator[tuple[int, str]]:
    for block in blocks(page):
        if block.language == "console":
            for command, _ in typed(block.text, prompts):
                yield block.line, command


def commands_in_text(page: Path) -> list[str]:
    """Whole commands in the text, such as ``hivemind leave``, that stand in no block of any page.

    The generated texts about commands and fields have none that are missing elsewhere.
    """
    if page.stem in ("CHANGELOG", "app-file", "command-reference"):
        return []
    with lenient():
        codes = dict.fromkeys(" ".join(code.split()) for _, code in spans(page))
        return [code for code in codes if code not in _blocks() and _is_complete_command(code)]


def _is_complete_command(code: str) -> bool:
    return code.startswith("hivemind ") and all(
        find_usage_error(words[1:]) is None for words in simple_commands(code) if words
    )


@cache
def _blocks() -> str:
    return " ".join(" ".join(command.split()) for page in PAGES for _, command in of_blocks(page))

"""The ``hivemind help`` command, which shows the help of commands and the pages of the manual."""

import difflib
import shutil
import sys
from collections.abc import Sequence

import click
from msgspec.structs import replace

from hivemind.cli.command_table import CommandTable
from hivemind.cli.synonyms import resolve_synonyms
from hivemind.manual.markdown import extract_section
from hivemind.manual.pages import load_pages, load_redirects
from hivemind.manual.search import search_page_text, search_titles_and_descriptions
from hivemind.manual.terminal import render_page_text, render_topic_list
from hivemind.terminal.table import compute_column_widths, lay_out_row

_MAX_WIDTH = 100
"""The maximum width of a manual page, because longer lines are hard to read."""
_GAP = 2


@click.command("help")
@click.argument("topic", nargs=-1, shell_complete=lambda context, parameter, text: _list_manual_topics(text))
@click.option("--manual", is_flag=True, help="Show the manual page if a command has the same name.")
@click.option("--all", "-a", "lists_all", is_flag=True, help="List all commands.")
@click.pass_context
def help_command(context: click.Context, topic: Sequence[str], manual: bool, lists_all: bool) -> None:
    """Show the help for a command, or a manual page.

    \b
    hivemind help                list the main commands and manual topics
    hivemind help --all          list all commands
    hivemind help app scale      a command
    hivemind help volumes        a topic
    """
    root = context.find_root().command
    assert isinstance(root, click.Group)
    if lists_all:
        if topic or manual:
            raise click.UsageError("--all takes no topic; `hivemind COMMAND --help` lists its subcommands")
        click.echo(_format_all_commands(context, root))
        return
    found = {page.topic: page.topic for page in load_pages()}
    found |= {old: new for old, new in load_redirects().items() if "#" not in old}
    name = "-".join(topic).lower().removesuffix(".md")
    if name in found and (manual or name not in root.commands):
        _print_manual_page(found[name])
    elif not topic:
        click.echo(root.get_help(context.find_root()))
        click.echo(f"\n{render_topic_list()}\nhivemind help TOPIC shows a page; every node has them at /docs.")
    elif manual or not _topic_is_command(root, topic):
        raise click.UsageError(
            f"No such command or topic: {' '.join(topic)!r}.{_make_did_you_mean_hint(name, [*found, *root.commands])}"
        )
    else:
        if name in found:
            click.echo(f"The manual has a page, too: `hivemind help --manual {name}`\n")
        root.main([*topic, "--help"], prog_name="hivemind")


def _format_all_commands(context: click.Context, root: click.Group) -> str:
    assert isinstance(root.commands, CommandTable)
    formatter = context.make_formatter()
    width = max(map(len, root.commands))
    for heading, names in root.commands.list_help_sections():
        with formatter.section(heading):
            formatter.write_dl([(name.ljust(width), root.commands[name].get_short_help_str(200)) for name in names])
    return f"{formatter.getvalue()}\n`hivemind COMMAND --help` explains a command, and lists its subcommands."


def _list_manual_topics(start: str) -> list[str]:
    return [page.topic for page in load_pages() if page.topic.startswith(start)]


def _topic_is_command(root: click.Group, topic: Sequence[str]) -> bool:
    """Return whether `topic` names a command rather than a term in the manual.

    A term may start with a command's name, as "service discovery" does.
    """
    first, *rest = resolve_synonyms(root, topic)
    if first not in root.commands:
        return False
    command = root.commands[first]
    if not rest or (isinstance(command, click.Group) and rest[0] in command.commands):
        return True
    return not search_titles_and_descriptions(" ".join(topic))


def _make_did_you_mean_hint(name: str, names: Sequence[str]) -> str:
    """Return a "Did you mean" hint: pages about the term, similar names, or pages that mention it."""
    similar = difflib.get_close_matches(name, names, n=3, cutoff=0.7)
    reverse = " ".join(reversed(name.replace("-", " ").split())) or name
    described = search_titles_and_descriptions(name) or search_titles_and_descriptions(reverse)
    near = list(dict.fromkeys([*described[:2], *similar])) or search_page_text(name)
    return f" Did you mean {' or '.join(f'`hivemind help {each}`' for each in near[:3])}?" if near else ""


def _print_manual_page(address: str) -> None:
    """Print the page ``TOPIC``, or only its section ``TOPIC#ANCHOR``."""
    topic, _, anchor = address.partition("#")
    page = next(each for each in load_pages() if each.topic == topic)
    if anchor:
        section = extract_section(page.text, anchor)
        page = replace(page, text=f"{section}\nThis is a section of `hivemind help --manual {topic}`.\n")
    size = shutil.get_terminal_size()
    text = render_page_text(
        page, min(size.columns, _MAX_WIDTH), _format_columns, lambda title: click.style(title, bold=True)
    )
    if sys.stdout.isatty() and text.count("\n") >= size.lines:
        click.echo_via_pager(text)
    else:
        click.echo(text, nl=False)


def _format_columns(rows: Sequence[Sequence[str]], width: int) -> list[str]:
    """Format rows as a table. If any cell wraps, the rows are separated by blank lines."""
    widths = compute_column_widths(rows, width - _GAP * (len(rows[0]) - 1))
    folded = [[(" " * _GAP).join(line).rstrip() for line in lay_out_row(row, widths)] for row in rows]
    rule = (" " * _GAP).join("-" * each for each in widths)
    apart = "\n\n" if any(len(lines) > 1 for lines in folded[1:]) else "\n"
    return [*folded[0], rule, *apart.join("\n".join(lines) for lines in folded[1:]).split("\n")]

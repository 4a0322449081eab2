"""Commands in the pages exist, with their flags."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from hivemind.cli.main import cli
from tests.e2e.installing import VERSION
from tests.hivemind.manual.followed import DOCKER, ELSEWHERE, GUIDE, MACHINES, NOT_TYPED, ON_HOSTS, PROCESS, pages
from tests.hivemind.manual.parsing import commands_in_text, find_usage_error, lenient, of_blocks
from tests.hivemind.manual.parts import FILES, SECTIONS, read_part, resolve
from tests.hivemind.manual.shell import PAGES, ROOT, blocks, simple_commands, spans


@pytest.fixture(autouse=True)
def no_files() -> Iterator[None]:
    with lenient():
        yield


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_commands_in_code_blocks_are_valid(page: Path) -> None:
    wrong = []
    for line, command in of_blocks(page):
        for words in filter(None, simple_commands(command)):
            if words[0] == "hivemind" and (reason := find_usage_error(words[1:])) is not None:
                wrong.append(f"{page.name}:{line}: {command}: {reason}")
            elif words[0].startswith("./scripts/"):
                assert (ROOT / words[0]).exists(), f"{page.name}:{line}: {words[0]}"
    assert not wrong, "\n".join(wrong)


def list_parts() -> list[Path]:
    """The files of all parts, and the pages outside the manual's folders."""
    return [*pages([*FILES, *SECTIONS]), *(page for page in PAGES if page.stem not in FILES)]


@pytest.mark.slow
def test_each_code_block_is_in_one_part() -> None:
    """Otherwise no test would follow a section that comes after a part."""
    in_parts = sorted(block.text for page in list_parts() for block in blocks(page))
    assert in_parts == sorted(block.text for page in PAGES for block in blocks(page))


@pytest.mark.slow
def test_each_page_with_commands_is_executed_by_a_test() -> None:
    typed = {
        resolve(page.stem)
        for page in list_parts()
        for command in (*(command for _, command in of_blocks(page)), *commands_in_text(page))
        if not command.startswith((*NOT_TYPED, *ON_HOSTS))
    }
    assert sorted(typed) == sorted(map(resolve, [*PROCESS, *DOCKER, *ELSEWHERE, *GUIDE, *MACHINES]))
    for topic, file in ELSEWHERE.items():
        assert f'pages(["{topic}"])' in (ROOT / file).read_text(), file


def test_each_reason_for_skipping_commands_is_in_use() -> None:
    commands = [command for page in PAGES for _, command in of_blocks(page)]
    assert not [begin for begin in NOT_TYPED if not any(command.startswith(begin) for command in commands)]


@pytest.mark.slow
def test_commands_for_machines_are_run_on_machines() -> None:
    """`installing.typed` checks the reverse: what the tests type stands in the pages."""
    in_blocks = [command for page in pages(MACHINES) for _, command in of_blocks(page)]
    by_reader = re.findall(r'pages\(\["([\w-]+)', (ROOT / "tests/e2e/test_guide_start.py").read_text())
    others = [page for page in list_parts() if resolve(page.stem) not in map(resolve, by_reader)]
    in_blocks += [command for page in others for _, command in of_blocks(page, "#")]
    commands = [command.partition("  #")[0] for command in in_blocks]
    commands += [command for page in PAGES for command in commands_in_text(page) if command.startswith(ON_HOSTS)]
    files = [*(ROOT / "tests/e2e").glob("*.py"), ROOT / "tests/sim/cluster/test_crash_loop_recovery.py"]
    files += [ROOT / "tests/integration/test_manual_recovery.py"]
    sources = " ".join(" ".join(path.read_text().split()) for path in files)
    sources = sources.replace("\\\\ ", "").replace("{VERSION}", VERSION)
    wanted = [" ".join(command.split()) for command in commands if not command.startswith(tuple(NOT_TYPED))]
    missing = [command for command in wanted if command not in sources]
    assert not missing, "\n".join(missing)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_inline_commands_are_valid(page: Path) -> None:
    """A command may be named without the arguments that it needs."""
    wrong = []
    for line, code in spans(page):
        for words in filter(None, simple_commands(code)) if is_command(code) else ():
            words = words[words[0] == "hivemind" :]
            reason = find_usage_error(words)
            if reason is not None and "Missing" not in reason and "requires an argument" not in reason:
                wrong.append(f"{page.name}:{line}: {code}: {reason}")
    assert not wrong, "\n".join(wrong)


def is_command(code: str) -> bool:
    """``hivemind …``, or a command such as ``node drain`` without its first word."""
    words = code.split()
    group: Any = cli.commands.get(words[0])
    return words[0] == "hivemind" or (isinstance(group, click.Group) and len(words) > 1 and words[1] in group.commands)


def all_flags(command: click.Command) -> Iterator[str]:
    for parameter in command.params:
        yield from (*parameter.opts, *parameter.secondary_opts)
    if isinstance(command, click.Group):
        for each in command.commands.values():
            yield from all_flags(each)


def test_inline_flags_exist() -> None:
    scripts = "".join(path.read_text() for path in (ROOT / "scripts").iterdir() if path.is_file())
    scripts += (ROOT / "hivemind/installation/install.sh").read_text()
    scripts += (ROOT / "scripts/drill/__main__.py").read_text()
    known = {*all_flags(cli), "--help", *re.findall(r"--[a-z-]+", scripts)}
    wrong = [
        f"{page.name}:{line}: {code}"
        for page in PAGES
        for line, code in spans(page)
        if code.startswith("--") and re.match(r"[a-z0-9-]+", code)[0] not in known
    ]
    assert not wrong, "\n".join(wrong)


def list_compatible_commands() -> Iterator[str]:
    """The commands of other tools that work the same here, as the tables say."""
    for line in read_part("command-line").splitlines():
        typed, _, here = line.strip("| ").partition(" | ")
        if here.startswith("the same"):
            yield from re.findall(r"`(?:docker|kubectl|nomad) ([^`]+)`", typed)


@pytest.mark.parametrize("command", list(list_compatible_commands()))
def test_commands_of_other_tools_in_the_manual_are_accepted(command: str) -> None:
    assert find_usage_error(shlex.split(command)) is None


def test_unpacking_the_archive_of_a_single_file_leaves_its_folder_unchanged(tmp_path: Path) -> None:
    """The archive has an entry for the volume's root, whose owner and mode `tar` would give to the folder."""
    (page,) = (each for each in PAGES if each.stem == "migrating-to-hivemind")
    (row,) = (line for line in page.read_text().splitlines() if line.startswith("| a single file"))
    volume, project, archive = tmp_path / "volume", tmp_path / "project", tmp_path / "file.tar.gz"
    volume.mkdir(mode=0o755)
    project.mkdir(mode=0o700)
    (volume / "app.db").write_text("rows")
    subprocess.run(["tar", "-czf", archive, "-C", volume, "."], check=True)
    subprocess.run(["tar", "-xpzf", archive, *re.findall(r"`tar (--[a-z-]+)`", row), "-C", project], check=True)
    assert (project.stat().st_mode & 0o777, (project / "app.db").read_text()) == (0o700, "rows")

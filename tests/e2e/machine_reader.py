"""A reader follows pages of the guide on machines of `DebianLab`. The prompt of each command names its machine."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.hivemind.manual.shell import blocks, typed
from tests.lab.commands import LabError
from tests.lab.debian import DebianLab
from tests.support.waiting import wait_until

_PROMPT = re.compile(r"^(?:node-(\d)#|\$) ", re.MULTILINE)
_NUMBER = re.compile(r"\d{4}-\d\d-\d\dT[\d:]+Z")
_POLLED_COMMANDS = (
    "curl http",
    "hivemind domain ls",
    "hivemind database ls",
    "hivemind exec db -n shop -- psql -U postgres -At",
)
"""Commands that only read. The pages tell people to wait until they print what is shown."""
_WAIT_S = 120.0


class MachineReader:
    """`words`: what stands in the pages → what it is here. Each machine keeps its working directory."""

    def __init__(self, lab: DebianLab, words: Mapping[str, str]) -> None:
        self.words = {**words, **{f"node-{each.number}": each.name for each in lab.machines}}
        self._lab = lab
        self._folders = dict.fromkeys(range(1, len(lab.machines) + 1), "/root")

    def follow(self, page: Path, start: str = "# ", end: str | None = None) -> None:
        """Follow the page from the text `start` up to the text `end`. Compose files go to the first machine."""
        text = page.read_text()
        first = text.index(start)
        last = len(text) if end is None else text.index(end, first)
        lines = range(text.count("\n", 0, first), text.count("\n", 0, last) + 1)
        for block in (each for each in blocks(page) if each.line - 1 in lines):
            if block.language == "yaml":
                self.save("compose.yaml", block.text)
            for number, command, shown in _list_commands(block.text) if block.language == "console" else ():
                self._type(number, command, shown)

    def save(self, name: str, text: str) -> None:
        (self._lab.machine(1).root / self._folders[1].lstrip("/") / name).write_text(self._substitute(text))

    def run(self, number: int, command: str) -> str:
        """Return what a command prints on both streams. Raises LabError if it fails."""
        script = f"cd {self._folders[number]} && {{ {self._substitute(command)}\n}} 2>&1 && echo && pwd"
        printed, _, self._folders[number] = self._lab.machine(number).shell(script).rpartition("\n")
        return printed

    def _type(self, number: int, command: str, shown: str) -> None:
        printed = ""

        def prints_it() -> bool:
            nonlocal printed
            printed = self.run(number, command)
            found = [_normalise(line) for line in printed.splitlines()]
            starts = (_normalise(self._substitute(line)).partition("…") for line in shown.splitlines())
            return all(
                any(line.startswith(start) if cut else line == start for line in found)
                for start, cut, _ in starts
                if start
            )

        def describe() -> str:
            return f"{command}: expected\n{shown}\ngot\n{printed}"

        if command.startswith(_POLLED_COMMANDS):
            wait_until(prints_it, _WAIT_S, describe, errors=(LabError,), poll_s=1.0)
        else:
            assert prints_it(), describe()
        print(f"node-{number}# {command}\n{printed}", flush=True)

    def _substitute(self, text: str) -> str:
        pattern = "|".join(map(re.escape, sorted(self.words, key=len, reverse=True)))
        return re.sub(pattern, lambda found: self.words[found[0]], text)


def _list_commands(console: str) -> Iterator[tuple[int, str, str]]:
    """Yield the machine's number, the command, and the output that is shown. `$` is the first machine's prompt."""
    numbers = (int(each or 1) for each in _PROMPT.findall(console))
    return ((number, *rest) for number, rest in zip(numbers, typed(console), strict=True))


def _normalise(line: str) -> str:
    return " ".join(_NUMBER.sub("TIME", line).split())

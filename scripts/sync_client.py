"""Generates the blocking client from the asynchronous one: hivemind/client/_async → hivemind/client/_sync.

Run it after a change in _async: `.venv/bin/python scripts/sync_client.py`. `python -m scripts.clients` runs it, too.
"""

import re
import subprocess
import sys
from pathlib import Path

CLIENT = Path(__file__).parents[1] / "hivemind/client"
HEADER = "# Made from _async by scripts/sync_client.py; change it there.\n"
REPLACEMENTS = (
    (r"\A# Generated .*\n", ""),
    (r"async (def|with|for) ", r"\1 "),
    (r"\bawait ", ""),
    (r"\basync_sleep\b", "sync_sleep"),
    (
        r"\bAsync(Failover|Items|Log|Retries|Output|OutputLines|Pieces|Requests|Transport|Operations|\w*Methods)\b",
        r"Sync\1",
    ),
    (r"httpx2\.Async(Client|BaseTransport)", r"httpx2.\1"),
    (r"AsyncGenerator\[(\w+), None\]", r"Generator[\1, None, None]"),
    (r"\bAsyncExitStack\b", "ExitStack"),
    (r"\benter_async_context\b", "enter_context"),
    (r"AbstractAsyncContextManager", "AbstractContextManager"),
    (r"\basynccontextmanager\b", "contextmanager"),
    (r"\bAsync(Iterator|Generator)\b", r"\1"),
    (r"\b(__)?a(enter__|exit__|iter__|iter_lines|iter_bytes|read|close|closing)\b", r"\1\2"),
    (r"\b__anext__\b", "__next__"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\b_async\b", "_sync"),
)


def made_from(source: str) -> str:
    for pattern, replacement in REPLACEMENTS:
        source = re.sub(pattern, replacement, source)
    return source


def targets() -> dict[Path, str]:
    """The text of each file of _sync."""
    folder = CLIENT / "_sync"
    texts = {
        folder / path.name: formatted(HEADER + made_from(path.read_text()), folder / path.name)
        for path in sorted((CLIENT / "_async").glob("*.py"))
    }
    modules = (CLIENT / "_async" / "__init__.py").read_text().partition("\n\n")[2]
    texts[folder / "__init__.py"] = (
        f'"""The blocking client, generated from `_async` by scripts/sync_client.py.\n\n{modules}'
    )
    return texts


def formatted(source: str, path: Path) -> str:
    """`source` as ruff formats it: the new names change the order of imports and the length of lines."""
    ruff = Path(sys.executable).with_name("ruff")
    for command in (["check", "--quiet", "--select", "I", "--fix"], ["format", "--quiet"]):
        argv = [str(ruff), *command, "--stdin-filename", str(path), "-"]
        source = subprocess.run(argv, input=source, stdout=subprocess.PIPE, text=True, check=True).stdout
    return source


def main() -> None:
    for path, text in targets().items():
        path.write_text(text)


if __name__ == "__main__":
    main()

"""Users' data is deleted only by a person's order, or after a checked copy.

Every function that deletes or overwrites anything is entered in deletions.toml, with its justification.
"""

import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

from tests.tidy.deleting import is_known, places
from tests.tidy.sources import PACKAGES, ROOT, read_texts

ENTRIES = Path(__file__).with_name("deletions.toml")
REASON = re.compile(r"(order|copy|limit|own|caller|none): \S.*")


@cache
def entered() -> dict[tuple[str, str], str]:
    """The justifications, by file and function."""
    return {
        (file, function): reason
        for file, entries in tomllib.loads(ENTRIES.read_text()).items()
        for functions, reason in entries.items()
        for function in functions.split()
    }


@cache
def found() -> dict[tuple[str, str], set[str]]:
    """What deletes or overwrites, by file and function. So do the functions that are entered as `caller`."""
    helpers = {
        function.rpartition(".")[2] if "." in function else f"{Path(file).stem}.{function}"
        for (file, function), reason in entered().items()
        if reason.startswith("caller") and not ("." in function and is_known(function.rpartition(".")[2]))
    }
    return {
        (name, function): calls
        for name, text in read_texts(*PACKAGES)
        # The Python client sends what its caller asks for.
        if not name.startswith("hivemind/client/")
        for function, calls in places(name, text, helpers).items()
    }


@pytest.mark.slow
def test_every_deletion_is_justified() -> None:
    missing = [
        f"{file}: {function} ({', '.join(sorted(calls))})"
        for (file, function), calls in found().items()
        if not REASON.fullmatch(entered().get((file, function), ""))
    ]
    assert not missing, f"say in tests/tidy/{ENTRIES.name} why these may delete or overwrite:\n" + "\n".join(missing)


@pytest.mark.slow
def test_no_entry_is_outdated() -> None:
    stale = [f"{file}: {function}" for file, function in entered() if (file, function) not in found()]
    assert not stale, f"remove from tests/tidy/{ENTRIES.name}:\n" + "\n".join(stale)


def test_the_installers_remove_only_the_program_unless_they_purge() -> None:
    lines = [
        line.strip()
        for file in ("hivemind/installation/install.sh", "scripts/package")
        for line in (ROOT / file).read_text().splitlines()
        if re.search(r"\brm -\w*r", line) and re.search(r"\$\{?(data|settings)|/var/lib|/etc", line)
    ]
    assert len(lines) == 2, f"remove data and settings only in the one purge line of each installer: {lines}"
    assert all(re.match(r'if \[ ("\$purge"|"\$1" = purge) \]', line) for line in lines), lines


@pytest.mark.parametrize(
    "code",
    [
        "path.unlink()",
        "await run_sync(path.unlink)",
        "shutil.rmtree(path)",
        "from shutil import rmtree as clear; clear(path)",
        "from os import replace; replace(a, b)",
        "os.remove(path)",
        "new.replace(path)",
        "new.rename(path)",
        "open(path, 'wb')",
        "path.open(mode='w')",
        "os.open(path, os.O_TRUNC)",
        "path.write_text('')",
        "subprocess.run(['rm', '-r', path])",
        "await engine.remove_volume(name)",
        "await engine.remove(container, volumes=True)",
        "await run_sync(blobs.remove, digests)",
        "s3.delete_object(Key=key)",
        "await driver.delete(instance)",
        "await api.json('DELETE', url)",
        "session.ask(lambda client: client.delete(path))",
        "from consensus.commands import DeleteVolume; plan.append(DeleteVolume(name))",
        "from consensus import commands; commands.ForgetImages(digests)",
        "draft.delete(Volume, name)",
        "draft.put(DiscardedCopy(id=key))",
        "from runtime.trees import remove_tree; remove_tree(path)",
        "from consensus import atomic_files; atomic_files.write(path, data)",
    ],
)
def test_the_search_finds(code: str) -> None:
    text = f"class Cleaner:\n    async def tidy(self):\n        {code}"
    assert list(places("runtime/new.py", text, {"trees.remove_tree", "atomic_files.write"})) == ["Cleaner.tidy"]


@pytest.mark.parametrize("code", ["text.replace('a', 'b')", "items.remove(item)", "open(path, 'xb')", "open(path)"])
def test_the_search_passes_over(code: str) -> None:
    assert places("runtime/new.py", f"def work():\n    {code}") == {}

"""Counts the Traefik middlewares that the labels in compose files define.

    .venv/bin/python -m scripts.count_middlewares [--options] REPOSITORY…

Each argument is a git repository, with or without a work tree. Its YAML files at HEAD are searched as text, because
many are templates. Lines that are comments do not count.
"""

import argparse
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

_LABEL = re.compile(r"^[^#]*?traefik\.http\.middlewares\.(?:\{\{.*?\}\}|[^.\s])+\.([a-z]+)(\.[a-z]+)?", re.IGNORECASE)
_OLD_NAMES = {"ipwhitelist": "ipallowlist"}


def list_uses(repository: Path) -> Iterator[tuple[str, str, str]]:
    """Yield the file, the kind of middleware and the option of each label."""
    command = [
        "git",
        "-C",
        str(repository),
        "grep",
        "-Iiz",
        "traefik.http.middlewares",
        "HEAD",
        "--",
        "*.yml",
        "*.yaml",
    ]
    found = subprocess.run(command, stdout=subprocess.PIPE, text=True, errors="replace", check=False)
    if found.returncode > 1:
        raise SystemExit(f"{repository}: git grep failed")
    for line in found.stdout.splitlines():
        file, _, text = line.partition("\0")
        if label := _LABEL.match(text.lower()):
            yield file, _OLD_NAMES.get(label[1], label[1]), label[2] or ""


def main() -> None:
    parser = argparse.ArgumentParser(description="Count the Traefik middlewares in compose files.")
    parser.add_argument("repositories", nargs="+", type=Path)
    parser.add_argument("--options", action="store_true", help="count each option of a middleware separately")
    options = parser.parse_args()
    files: dict[str, set[tuple[Path, str]]] = defaultdict(set)
    for repository in options.repositories:
        for file, kind, option in list_uses(repository):
            for name in (kind + option * options.options, "(any)"):
                files[name].add((repository, file))
    print("repositories  files  middleware")
    rows = [(len({repository for repository, _ in found}), len(found), name) for name, found in files.items()]
    for repositories, count, name in sorted(rows, reverse=True):
        print(f"{repositories:12}  {count:5}  {name}")


if __name__ == "__main__":
    main()

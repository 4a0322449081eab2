"""Records what a release exports from each recovery point of its repository, so that later versions can be compared."""

import hashlib
import json
import lzma
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.stored.stack_history import unpack_repository
from tests.stored.volume_backups import describe_files

FILE = "exports.json.xz"
Export = Callable[..., str]
"""Runs `backup export` on a repository with further arguments, and returns its output."""


def list_points(export: Export, *options: str) -> list[str]:
    """Return the recovery points and WAL archives as ``STACK POINT``, with a stack's oldest point first."""
    return sorted(f"{row['name']} {row['point']}" for row in json.loads(export("-o", "json", *options)))


def describe_point(export: Export, point: str) -> dict[str, str]:
    """Describe the exported data. Generated files, such as compose.yaml, may differ between versions."""
    stack, point_id = point.split()
    with tempfile.TemporaryDirectory() as scratch:
        export(stack, "--point", point_id, "--to", str(root := Path(scratch, "export")))
        found = {}
        for volume in (path for pattern in ("volumes/*", "host-paths/*", "volume") for path in root.glob(pattern)):
            found |= {f"{volume.relative_to(root)}/{name}": text for name, text in describe_files(volume).items()}
        for pattern in ("dumps/*.rdb", "images/sha256-*", "secrets/*/*", "wal/*"):
            for path in root.glob(pattern):
                found[str(path.relative_to(root))] = hashlib.sha256(path.read_bytes()).hexdigest()
        return found


def record(program: Sequence[str], release: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        command = [*program, "backup", "export", *unpack_repository(release, Path(scratch))]

        def export(*arguments: str) -> str:
            return subprocess.run([*command, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout

        points = {point: describe_point(export, point) for point in list_points(export)}
    (release / FILE).write_bytes(lzma.compress(json.dumps(points, indent=1, sort_keys=True).encode()))

"""Generated trees and ignore files give the context that `docker buildx build` copies with `COPY . /`.

Hivemind may accept what Docker refuses, such as an unreadable, ignored directory beside an exception with a wildcard.
"""

import codecs
import io
import os
import posixpath
import random
import subprocess
import tarfile
from pathlib import Path

import pytest

from hivemind.deploying.build_context import read_build_context
from hivemind.deploying.errors import InvalidInput
from runtime.builds.added_dockerfile import is_added_dockerfile
from runtime.pipelines import workspace_archives
from tests.support import buildx
from tests.support.unprivileged import UNPRIVILEGED, call_unprivileged

pytestmark = [pytest.mark.docker, pytest.mark.buildx, pytest.mark.needs("setpriv")]
FIRST_SEED = int(os.environ.get("HIVEMIND_CONTEXTS_SEED", "100"))
CONTEXTS = int(os.environ.get("HIVEMIND_CONTEXTS", "2000"))
DOCKERFILE = "FROM scratch\nCOPY . /\n"
FOLDERS = ["a", "src", "config", "node_modules", ".git", "[id]", "with space", "ünï"]
FILES = ["a", "b", "a.log", "README.md", "volumes.md", ".env", "#c", "d!", "a+(b)", "é🐝", "*", "e\u2028f", "long" * 40]
WILDCARDS = ["*", "*", "**", "**", "?", "*.md", "**.log", "a**", "a*", ".*", "[a-c]", "[^a]*", r"\[id\]", "[[]id]"]
Entries = dict[str, tuple[str, str, bytes | str]]
"""The kind, the mode, and the content or the link's target, by path."""


def make_tree(rng: random.Random, folder: Path, depth: int = 0) -> list[Path]:
    folder.mkdir()
    paths, files = [], list[Path]()
    for name in rng.sample(FOLDERS, rng.randint(2 if depth == 0 else 0, 3 - depth)):
        paths += [folder / name, *make_tree(rng, folder / name, depth + 1)]
        (folder / name).chmod(rng.choice([0o755, 0o700, 0o775, 0o1777]))
    for path in (folder / name for name in rng.sample(FILES, rng.randint(0, 5))):
        if path in paths:
            continue
        paths.append(path)
        kind = rng.random()
        if kind < 0.15:
            path.symlink_to(rng.choice(["a", "../src", "/nowhere", ".", "README.md"]))
        elif kind < 0.25 and files:
            path.hardlink_to(rng.choice(files))
        else:
            path.write_text(str(rng.random()))
            path.chmod(rng.choice([0o644, 0o600, 0o755, 0o444, 0o666, 0o4755]))
            files.append(path)
    return paths


def make_pattern(rng: random.Random, names: list[str]) -> str:
    if rng.random() < 0.1:
        return rng.choice(["", "  ", "# comment", "# caf\udce9", ".", "/", "*file*", ".dockerignore", "**/Dockerfile*"])
    parts = [rng.choice(WILDCARDS) if rng.random() < 0.25 else part for part in rng.choice(names).split("/")]
    parts = rng.choice([parts, parts, parts[:1], parts[-1:], ["**", parts[-1]], [*parts[:-1], rng.choice(WILDCARDS)]])
    start, end = rng.choice([""] * 6 + ["/", "./", " ", "x/../"]), rng.choice([""] * 6 + ["/", " ", "/**", "/*", "//"])
    return rng.choice(["", "", "", "", "!", "!", "! "]) + start + "/".join(parts) + end


def make_context(seed: int, folder: Path) -> tuple[str, list[Path]]:
    """Return the Dockerfile's path relative to `folder`, and the directories to make unreadable."""
    rng = random.Random(seed)
    paths = make_tree(rng, folder)
    folders = [path for path in paths if path.is_dir() and not path.is_symlink()]
    dockerfile = rng.choice([folder, folder, folder, folder.parent, rng.choice(folders)]) / "Dockerfile"
    if rng.random() < 0.15:
        dockerfile.symlink_to("Dockerfile.real")
    dockerfile.write_text(DOCKERFILE)
    names = [path.relative_to(folder).as_posix() for path in paths]
    for path, share in ((folder / ".dockerignore", 0.95), (Path(f"{dockerfile}.dockerignore"), 0.2)):
        if rng.random() < share:
            lines = [make_pattern(rng, names) for _ in range(rng.randint(0, 8))]
            text = rng.choice(["\n", "\n", "\r\n"]).join(lines).encode(errors="surrogateescape")
            path.write_bytes(rng.choice([b"", b"", codecs.BOM_UTF8]) + text)
    # Only in every fourth context, since Docker refuses most of those, which leaves nothing to compare.
    closed = [path for path in folders if seed % 4 == 1 and rng.random() < 0.1 and path not in dockerfile.parents]
    return os.path.relpath(dockerfile, folder), closed


def list_entries(archive: bytes) -> Entries:
    entries: Entries = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for entry in tar:
            name, mode = posixpath.normpath(entry.name), f"{entry.mode & 0o7777:o} {entry.uid}:{entry.gid}"
            if entry.issym():
                entries[name] = ("link", "", entry.linkname)
            elif not is_added_dockerfile(entry) and name != ".":
                file = tar.extractfile(entry)
                entries[name] = ("directory", mode, b"") if file is None else ("file", mode, file.read())
    return entries


def build_with_docker(docker_host: str, folder: Path, dockerfile: str) -> Entries | str:
    """Return Docker's error if it refuses."""
    command = [*UNPRIVILEGED, os.environ[buildx.VARIABLE], "build", "-q", "-f", dockerfile, "-o", "-", "."]
    environment = {"DOCKER_HOST": docker_host, "HOME": str(folder.parent), "PATH": os.environ["PATH"]}
    done = subprocess.run(command, cwd=folder, env=environment | {"BUILDX_GIT_INFO": "0"}, capture_output=True)
    return done.stderr.decode(errors="replace") if done.returncode else list_entries(done.stdout)


def pack_folder(folder: Path, dockerfile: str) -> Entries | None:
    pieces: list[bytes] = []
    try:
        call_unprivileged(lambda: read_build_context(folder, dockerfile).write(pieces.append))
    except InvalidInput, PermissionError:
        return None
    return list_entries(b"".join(pieces))


def pack_pipeline(folder: Path, dockerfile: str) -> Entries:
    # A pipeline leaves out the repository's own directory, and gets the others as its steps have left them.
    with tarfile.open(folder.with_name("files.tar"), "w", format=tarfile.PAX_FORMAT) as tar:
        tar.add(folder, workspace_archives.ROOT)
    context = workspace_archives.build_context(
        folder.with_name("files.tar"), dockerfile, folder.with_name("context.tar")
    )
    assert context is not None
    assert context.dockerfile == DOCKERFILE
    return list_entries(context.path.read_bytes())


def describe_difference(ours: Entries, theirs: Entries) -> str:
    names = [name for name in sorted(ours.keys() | theirs.keys()) if ours.get(name) != theirs.get(name)]
    return "; ".join(f"{name!r}: {ours.get(name)} here, {theirs.get(name)} with Docker" for name in names[:4])


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(12), id="few"),
        pytest.param(range(FIRST_SEED, FIRST_SEED + CONTEXTS), id="many", marks=pytest.mark.soak),
    ],
)
def test_generated_contexts_match_docker(docker_host: str, tmp_path: Path, seeds: range, figure) -> None:
    problems, refused = [], 0
    for seed in seeds:
        folder = tmp_path / str(seed) / "app"
        folder.parent.mkdir()
        dockerfile, closed = make_context(seed, folder)
        for path in reversed(closed):
            path.chmod(0)
        theirs, ours = build_with_docker(docker_host, folder, dockerfile), pack_folder(folder, dockerfile)
        for path in closed:
            path.chmod(0o700)
        if isinstance(theirs, str):
            refused += 1
        elif ours is None:
            problems.append(f"seed {seed}: only Docker builds")
        elif ours != theirs:
            problems.append(f"seed {seed}: {describe_difference(ours, theirs)}")
        elif not closed and not dockerfile.startswith("../") and (ours := pack_pipeline(folder, dockerfile)) != theirs:
            problems.append(f"seed {seed}, in a pipeline: {describe_difference(ours, theirs)}")
    figure(f"{len(seeds)} contexts, of which Docker refuses {refused}")
    assert not problems, "\n".join(problems)
    assert refused < len(seeds) / 3

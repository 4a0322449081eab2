"""Provides secrets to a pipeline step, as environment variables or as in-memory files that it mounts."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio
from msgspec import Struct

from consensus.model.pipeline_step import StepSecret
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.directory_listing import list_folder
from runtime.pipelines.deps import StepFailed


class OpenedSecrets(Struct, frozen=True):
    """The secrets of a pipeline step, ready to be passed to its container.

    Attributes:
        values: all secret values as text; bytes that are not valid text are dropped.
        mounts: the bind mounts of the secret files, in the container engine's format.
    """

    values: list[str]
    env: dict[str, str]
    mounts: list[dict[str, Any]]


@asynccontextmanager
async def open_secrets(
    secrets: Sequence[StepSecret], value_of: Callable[[str], bytes], memory: MemoryFolder, name: str
) -> AsyncIterator[OpenedSecrets]:
    """Load a step's secrets, keeping their files in the subfolder `name` of `memory` until the context exits.

    Raises StepFailed and OSError.
    """
    values: dict[str, bytes] = {}
    for secret in secrets:
        try:
            values[secret.name] = value_of(secret.name)
        except LookupError as error:
            raise StepFailed(str(error)) from error
    env = {
        secret.env: _decode_env_value(secret.name, values[secret.name]) for secret in secrets if secret.env is not None
    }
    files = {secret.path: values[secret.name] for secret in secrets if secret.env is None}
    texts = [value.decode(errors="ignore") for value in values.values()]
    if not files:
        yield OpenedSecrets(texts, env, [])
        return
    folder = await trio.to_thread.run_sync(lambda: memory.open() / name)
    try:
        paths = await trio.to_thread.run_sync(_write_secret_files, folder, list(files.values()))
        mounts = [
            {"Type": "bind", "Source": str(path), "Target": target, "ReadOnly": True}
            for path, target in zip(paths, files, strict=True)
        ]
        yield OpenedSecrets(texts, env, mounts)
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(_remove, folder)


def _decode_env_value(name: str, value: bytes) -> str:
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise StepFailed(f"secret {name!r} is not text, so it cannot be a variable: use a file")
    return text


def _write_secret_files(folder: Path, contents: Sequence[bytes]) -> list[Path]:
    """Write each secret to its own file in the new directory `folder`, and return the paths.

    The files are world-readable, but other users of the host cannot enter the directory. Users in the container do not
    need to, because each file is mounted separately.
    """
    folder.mkdir(mode=0o700)
    paths = []
    for number, content in enumerate(contents):
        path = folder / str(number)
        path.write_bytes(content)
        path.chmod(0o444)
        paths.append(path)
    return paths


def _remove(folder: Path) -> None:
    for path in list_folder(folder):
        path.unlink(missing_ok=True)
    if folder.exists():
        folder.rmdir()

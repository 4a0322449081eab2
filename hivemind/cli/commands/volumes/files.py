"""Downloads volume backups to local files, and restores volumes from them.

Encryption happens on this machine, so that the cluster never sees the passphrase.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from pathlib import Path
from typing import IO, Any, BinaryIO, cast

import click
import trio

from consensus.atomic_files import open_private_replacement
from hivemind.client import Client
from hivemind.client.address import path_part
from hivemind.client.errors import ClientError
from hivemind.terminal.notes_and_exit_codes import warn
from runtime.volumes.archives.archive import ArchiveError, verify_archive_checksum
from runtime.volumes.archives.encryption import (
    CHUNK_BYTES,
    MAGIC,
    KeyUnavailable,
    SealBroken,
    StreamEncryptor,
    decrypt_chunks,
)
from runtime.volumes.results import FAILURE_MARK
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

_TAIL_BYTES = 16 * 1024
"""How much of the end of a download to keep, because a failed archive may end with the error message."""


async def download_backup(
    archive: AbstractAsyncContextManager[AsyncIterator[bytes]],
    file: Path,
    passphrase: bytes | None,
    check: Callable[[IO[bytes]], object] | None = None,
) -> int:
    """Download a backup, verify its checksum, and atomically replace `file` with it. Return its size in bytes.

    On any failure, `file` is left unchanged. `check` must read the backup to its end, and raise ArchiveError if it is
    damaged. The default check expects an archive of files.

    Raises ClientError, OSError, or click.ClickException if the response is not a complete archive.
    """
    try:
        sealer = None if passphrase is None else StreamEncryptor(passphrase)
    except KeyUnavailable as error:
        raise click.ClickException(f"{file} was not written: {error}") from error
    tail = b""
    with open_private_replacement(file) as out:

        def write(piece: bytes) -> None:
            out.write(piece if sealer is None else sealer.encrypt(piece))

        async def written(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
            nonlocal tail
            async for piece in pieces:
                tail = (tail + piece)[-_TAIL_BYTES:]
                await trio.to_thread.run_sync(write, piece)
                yield piece

        damage, result = None, None
        try:
            async with archive as pieces, aclosing(written(pieces)) as passed:
                # Verify the data, because a proxy may end a truncated response as if it were complete.
                try:
                    result = await trio.to_thread.run_sync(
                        check or verify_archive_checksum, cast(IO[bytes], BlockingChunkReader(passed))
                    )
                except ArchiveError as error:
                    damage = str(error)
        except ClientError as error:
            if FAILURE_MARK not in tail:
                raise
            damage = str(error)
        if damage is not None:
            _, mark, reason = tail.rpartition(FAILURE_MARK)
            raise click.ClickException(f"{file} was not written: {reason.decode(errors='replace') if mark else damage}")
        if check is None and result:
            warn(str(result))
        if sealer is not None:
            out.write(sealer.finish())
        return out.tell()


async def restore_volume_from_file(
    client: Client, name: str, file: Path, node: str | None, passphrases: Sequence[bytes] | None
) -> Any:
    """Restore a volume from a file.

    Raises ClientError, OSError, and click.ClickException for a damaged file or a wrong passphrase.
    """
    with file.open("rb") as source:
        if source.read(len(MAGIC)) != MAGIC:
            source.seek(0)
            pieces = iter(lambda: source.read(CHUNK_BYTES), b"")
        elif not passphrases:
            raise click.ClickException(f"{file} is encrypted; --passphrase-file is required")
        else:
            passphrase = _find_passphrase(source, passphrases, file)
            # Check the whole file first: a damaged one must not replace any data.
            for _ in _decrypt_backup(source, passphrase, file):
                pass
            pieces = _decrypt_backup(source, passphrase, file)
        params = {} if node is None else {"node": node}
        answer = await client.upload(f"/volumes/{path_part(name)}/restore", iterate_in_thread(pieces), **params)
        return answer.data


def _find_passphrase(source: BinaryIO, passphrases: Sequence[bytes], file: Path) -> bytes:
    """Return the first passphrase that decrypts the start of the archive.

    If none does, return the first one anyway, so that using it fails with the proper error.
    """
    for passphrase in passphrases:
        with suppress(click.ClickException):
            next(_decrypt_backup(source, passphrase, file), b"")
            return passphrase
    return passphrases[0]


def _decrypt_backup(source: BinaryIO, passphrase: bytes, file: Path) -> Iterator[bytes]:
    source.seek(len(MAGIC))
    try:
        yield from decrypt_chunks(source, passphrase)
    except (SealBroken, KeyUnavailable) as error:
        raise click.ClickException(f"{file}: {error}") from error

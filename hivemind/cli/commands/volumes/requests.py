"""Requests that copy the data of volumes. Their answer comes when all of it is copied."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.secret_files import read_passphrase

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

_TIMEOUT_S = 7 * 86400.0
"""In place of the client's 30 s, in which few volumes are copied. If the server fails, the connection breaks."""


def add_backup_options(command: Any) -> Any:
    """Add the options of a backup to a file."""
    compression = click.option(
        "--compression",
        type=click.Choice(["zstd", "gzip"]),
        default="zstd",
        show_default=True,
        help="Compression of the backup.",
    )
    passphrase = secret_file_option(
        "--passphrase-file",
        "passphrase",
        read_passphrase,
        help="Encrypt the backup with the passphrase in this file.",
    )
    return compression(passphrase(command))


async def copy_data(client: AsyncRequests, path: str, body: Any) -> Any:
    """POST `body`, and return the answer's data. Raises ApiError and ServerUnreachable."""
    return (await client.request("POST", path, body=body, timeout_s=_TIMEOUT_S)).data

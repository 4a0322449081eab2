"""Helpers for long-running API requests that copy volume data, and respond only when the copy is complete."""

from typing import Any

import click

from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.system.secret_files import read_passphrase
lazy from hivemind.client._async.requests import AsyncRequests

_TIMEOUT_S = 7 * 86400.0
"""The request timeout, which replaces the client's default of 30 s.

Few volumes can be copied in 30 s. A long timeout is safe, because the connection breaks if the server fails.
"""


def add_backup_file_options(command: Any) -> Any:
    """Add the compression and passphrase options for writing a backup to a file."""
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


async def post_with_long_timeout(client: AsyncRequests, path: str, body: Any) -> Any:
    """POST `body` with the long timeout, and return the response's data. Raises ApiError or ServerUnreachable."""
    return (await client.request("POST", path, body=body, timeout_s=_TIMEOUT_S)).data

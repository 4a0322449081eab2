"""Shared CLI options for a backup location, its passphrase and a recovery point."""

import os
from collections.abc import Callable, Mapping
from datetime import UTC
from typing import Any, NamedTuple

import click
import msgspec

from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.system.secret_files import read_secret_file
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from consensus.model.backup import DirectoryTarget, S3Location, S3Target, Target
lazy from consensus.model.recovery_point import parse_selector_as_time
lazy from runtime.stores.location import Location, open_location

S3_SCHEME = "s3://"

S3_SECRET_OPTION: Callable[[Any], Any] = secret_file_option(
    "--s3-secret-key-file", "s3_secret_key", read_secret_file, help="File with the secret access key."
)
S3_SERVICE_OPTIONS = (
    click.option("--s3-endpoint", help="S3 endpoint URL (default: AWS)."),
    click.option("--s3-region", help="S3 region."),
    click.option(
        "--s3-addressing-style",
        type=click.Choice(["auto", "path", "virtual"]),
        help="Put the bucket in the URL's path or host name (default: auto).",
    ),
)
location_options = combine_options(
    (
        *S3_SERVICE_OPTIONS,
        click.option("--s3-access-key-id", help="Access key ID (default: from the machine's environment or role)."),
        S3_SECRET_OPTION,
    )
)

type _Target = Target
"""An alias is evaluated on demand. A NamedTuple evaluates its annotations at once, which would import the model."""


class BackupLocationArgument(NamedTuple):
    target: _Target
    secret_key: str | None = None

    @property
    def body(self) -> dict[str, Any]:
        """The location in the form of an API request's `target` field."""
        secret = {} if self.secret_key is None else {"secret_access_key": self.secret_key}
        return {**msgspec.to_builtins(self.target), **secret}

    def open(self) -> Location:
        """Open the location for direct access from this machine."""
        return open_location(self.target, self.secret_key)


def parse_backup_location(text: str, options: Mapping[str, Any]) -> BackupLocationArgument:
    """Parse a LOCATION argument, which is a directory or an S3 URL.

    `options` has the values of `location_options`. A directory does not have to exist on this machine. Raises
    click.UsageError.
    """
    given = {key[3:]: value for key, value in options.items() if key.startswith("s3_") and value is not None}
    if not text.startswith(S3_SCHEME):
        if given or not text or "://" in text or text.lower().startswith("s3:"):
            bucket = f"{S3_SCHEME}BUCKET/PREFIX"
            expected = f"{bucket} with --s3-…" if given else f"a directory or {bucket}"
            raise click.UsageError(f"LOCATION: expected {expected}, got {text!r}")
        # Leave absolute POSIX paths alone. On Windows, `abspath` would add a drive letter to a node's path.
        return BackupLocationArgument(DirectoryTarget(path=text if text.startswith("/") else os.path.abspath(text)))
    secret_key = given.pop("secret_key", None)
    if (secret_key is None) != ("access_key_id" not in given):
        raise click.UsageError("expected both --s3-access-key-id and --s3-secret-key-file, or neither")
    bucket, _, prefix = text.removeprefix(S3_SCHEME).partition("/")
    try:
        target = msgspec.convert({"bucket": bucket, "prefix": prefix, **given}, S3Target)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise click.UsageError(f"LOCATION or --s3-…: {error}") from error
    for field, problem in S3Location.problems(target):
        raise click.UsageError(f"{'--s3-endpoint' if field == 'endpoint' else 'LOCATION'}: {problem}")
    return BackupLocationArgument(target, secret_key)


def passphrase_option[F: Callable[..., Any]](
    *, required: bool = False, help: str = "File with the passphrase of the backup repository."
) -> Callable[[F], F]:
    """Return the ``--passphrase-file`` option, which passes the file's contents as `passphrase`."""
    return secret_file_option("--passphrase-file", "passphrase", read_secret_file, required=required, help=help)


def _parse_recovery_point_option(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    """Parse ``--point``: return an ID unchanged, and convert a time to UTC.

    A time without a zone is in this machine's time zone.
    """
    if text is None:
        return None
    if not (text := text.strip()):
        raise click.BadParameter("expected a recovery point's ID or a time, got nothing")
    try:
        if (time := parse_selector_as_time(text)) is None:
            return text
        utc = time.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    except (ValueError, OverflowError, OSError) as error:
        raise click.BadParameter(str(error)) from None
    print_note(f"Selecting the newest recovery point at or before {utc}.")
    return utc


point_option = click.option(
    "--point",
    metavar="ID|TIME",
    callback=_parse_recovery_point_option,
    help='Recovery point: its ID, or the newest at or before a time such as "2026-03-01 14:00" (default: the newest).',
)

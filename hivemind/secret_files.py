"""Reads passwords, passphrases, tokens and keys from files, however an editor has saved them."""

from __future__ import annotations

import codecs
from contextlib import suppress
from pathlib import Path

from api.formats.text_files import decode_file

_MAX_BYTES = 64 << 10


class BadSecretFile(ValueError):
    """The message names the file and what is wrong with it, but never its contents."""


def read_secret_file(path: Path, *, may_be_empty: bool = False) -> str:
    """Return the text without a byte-order mark and the white space around it. Raises BadSecretFile."""
    text = decode_secret(_read(path), str(path)).strip()
    if not (text or may_be_empty):
        raise BadSecretFile(f"{path} is empty")
    return text


def decode_secret(data: bytes, origin: str) -> str:
    """Return the text of a file or of standard input, with Unix line endings. Raises BadSecretFile."""
    try:
        return decode_file(data).replace("\r\n", "\n")
    except ValueError as error:
        raise BadSecretFile(f"{origin}: {error}") from None


def read_passphrase(path: Path) -> bytes:
    """Return the passphrase for a new archive. The file may also have random bytes. Raises BadSecretFile."""
    if not (passphrase := list_passphrases(path)[0]):
        raise BadSecretFile(f"{path} is empty")
    return passphrase


def list_passphrases(path: Path) -> list[bytes]:
    """Return the passphrases to try on an existing archive, today's first. Raises BadSecretFile.

    Releases up to 0.6.0 used the file's bytes, even if there were none. The API takes passphrases without stripping.
    """
    data, forms = _read(path, limit=None), []
    with suppress(BadSecretFile):
        forms.append(decode_secret(data, str(path)).strip().encode())
    forms += [data.strip(), data.removesuffix(b"\n"), data]
    if data.startswith(codecs.BOM_UTF8):
        forms.append(data.decode(errors="replace").replace("\r\n", "\n").strip().encode())
    return list(dict.fromkeys(forms))


def _read(path: Path, limit: int | None = _MAX_BYTES) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(-1 if limit is None else limit + 1)
    except OSError as error:
        raise BadSecretFile(f"{path}: {error.strerror}") from None
    if limit is not None and len(data) > limit:
        raise BadSecretFile(f"expected at most {limit >> 10} KiB in {path}")
    return data

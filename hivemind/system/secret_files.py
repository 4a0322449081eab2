"""Reads passwords, passphrases, tokens and keys from files, tolerating any encoding and line endings."""

import codecs
from contextlib import suppress
from pathlib import Path

from api.formats.text_files import decode_file

_MAX_BYTES = 64 << 10


class BadSecretFile(ValueError):
    """A secret file is unreadable or invalid. The message names the file and the problem, never the contents."""


def read_secret_file(path: Path, *, may_be_empty: bool = False) -> str:
    """Return the file's text, without a byte-order mark or surrounding whitespace. Raises BadSecretFile."""
    text = decode_secret(_read_limited_bytes(path), str(path)).strip()
    if not (text or may_be_empty):
        raise BadSecretFile(f"{path} is empty")
    return text


def decode_secret(data: bytes, origin: str) -> str:
    """Decode the bytes of a file or of standard input to text with Unix line endings. Raises BadSecretFile."""
    try:
        return decode_file(data).replace("\r\n", "\n")
    except ValueError as error:
        raise BadSecretFile(f"{origin}: {error}") from None


def read_passphrase(path: Path) -> bytes:
    """Read the passphrase for a new encrypted archive. The file may be binary. Raises BadSecretFile."""
    if not (passphrase := list_passphrase_candidates(path)[0]):
        raise BadSecretFile(f"{path} is empty")
    return passphrase


def list_passphrase_candidates(path: Path) -> list[bytes]:
    """Return the possible passphrases in a passphrase file, to try in order on an existing archive.

    The first candidate is the one that the current release would use.

    Releases up to 0.6.0 used the file's raw bytes, even if it was empty, and the API accepts passphrases without
    stripping them. Raises BadSecretFile.
    """
    data, forms = _read_limited_bytes(path, limit=None), []
    with suppress(BadSecretFile):
        forms.append(decode_secret(data, str(path)).strip().encode())
    forms += [data.strip(), data.removesuffix(b"\n"), data]
    if data.startswith(codecs.BOM_UTF8):
        forms.append(data.decode(errors="replace").replace("\r\n", "\n").strip().encode())
    return list(dict.fromkeys(forms))


def _read_limited_bytes(path: Path, limit: int | None = _MAX_BYTES) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(-1 if limit is None else limit + 1)
    except OSError as error:
        raise BadSecretFile(f"{path}: {error.strerror}") from None
    if limit is not None and len(data) > limit:
        raise BadSecretFile(f"expected at most {limit >> 10} KiB in {path}")
    return data

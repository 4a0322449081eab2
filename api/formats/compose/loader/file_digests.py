"""The digests of a PHP site's files that mounts can hide, which the last line of its generated compose file records.

A deploy compares them with those of the deploy before it, to find the changes that would have no effect.
"""

import hashlib
import json

import msgspec
from msgspec import Struct

ACCESS_RULE_FILES = (".htaccess", ".htpasswd")
_MARKER = "\n# File digests: "


class FileDigests(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Digests by path in the project.

    Attributes:
        access_rules: all `ACCESS_RULE_FILES`, because a mount can be added without a build.
        hidden_code: the other code that each mount hides, by the mount's path. A digest may stand for a folder.
    """

    access_rules: dict[str, str] = {}
    hidden_code: dict[str, dict[str, str]] = {}


def compute_file_digest(data: bytes) -> str:
    """Return a digest that ignores the type of line endings, and the blank lines that the build appends."""
    return hashlib.sha256(data.replace(b"\r\n", b"\n").rstrip()).hexdigest()[:16]


def format_file_digests_line(digests: FileDigests) -> str:
    """Return the comment line for the end of a generated compose file, or "" if there are no digests."""
    # Unlike msgspec, this escapes the characters that YAML takes for line breaks.
    return "" if digests == FileDigests() else f"{_MARKER[1:]}{json.dumps(msgspec.to_builtins(digests))}\n"


def read_file_digests(compose: str) -> FileDigests:
    """Return the digests that a generated compose file records. Raises ValueError."""
    _, marker, line = compose.rpartition(_MARKER)
    try:
        return msgspec.convert(json.loads(line.partition("\n")[0]), FileDigests) if marker else FileDigests()
    except (msgspec.ValidationError, RecursionError) as error:
        raise ValueError(str(error)) from None

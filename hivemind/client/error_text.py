"""Recognises API errors by their text. No other module of the CLI or of `hivemind.deploying` does so.

Most of these errors come from older nodes, which have no error code for a parameter, field or path that they lack.
Their wording can no longer change, so a pattern must keep matching it. The other errors only add a hint for people.
"""

import re

from hivemind.client.errors import ApiError

SERVICE_OF_APPS = r"service '\S+' is that of (\S+): it goes with its last app"
BUSY_APP = r"deployment '(\S+)' of app '(\S+)' (?:(goes on); wait for it|is paused; promote it) or roll it back"
MOUNTED_VOLUME = r"(volume '(?:(\S+)/)?\S+' is used by (.+?)): scale its apps to 0 first"
ABSENT_OBJECT = r"(secret|config file|certificate) '\S+' does not exist in namespace '(\S+)'$"
ADVISED_REQUEST = r"PUT /(?:security/)?([a-z-]+)/([^\s/?]+)(?:\?namespace=(\S+))?"
ADVISED_NAMESPACE = "with namespace="
_MISSING = r"there is no ((?:app|container|service|volume|secret|config file)[a-z, ]*) '(?:[^/']+/)?([^']+)'$"


def is_unknown_parameter(error: ApiError, *names: str) -> bool:
    """Return whether the node has refused the request because it lacks one of these query parameters."""
    return error.status == 400 and any(f"unknown parameter {name!r}" in error.message for name in names)


def is_unknown_field(error: ApiError, *names: str) -> bool:
    """Return whether the node has refused the request because it lacks one of these fields, at any depth."""
    field = f"(?:{'|'.join(map(re.escape, names))})"
    return re.search(rf"\b{field}: unknown field|unknown field\W+{field}\b", error.message) is not None


def is_unknown_path(error: ApiError, suffix: str = "") -> bool:
    """Return whether the node lacks the route. Some releases quote the path instead, which ends with `suffix`."""
    return error.status == 404 and ("nothing at this path" in error.message or quotes_path(error, suffix))


def quotes_path(error: ApiError, suffix: str) -> bool:
    """Return whether an error quotes a path with this `suffix`, as an older node does for a route that it lacks."""
    return bool(suffix) and suffix in error.message


def is_anything_unknown(error: ApiError) -> bool:
    """Return whether the node lacks some field, parameter or path of the request."""
    is_unknown = re.search("unknown field|unknown parameter|nothing at this path", error.message) is not None
    return is_unknown and error.status in (400, 404, 422)


def needs_feature_level(error: ApiError, level: int) -> bool:
    """Return whether the request was refused because the cluster is still below `level`."""
    return error.status in (400, 409) and re.search(rf"needs feature level {level}\b", error.message) is not None


def is_missing_file(error: ApiError) -> bool:
    """Return whether a container exists, but lacks the requested file."""
    return error.status == 404 and "no such file or directory" in error.message


def find_missing_object(error: ApiError) -> tuple[str, str] | None:
    """Return the resource types that a 404 error names, as in ``app or container``, and the unqualified name."""
    found = re.match(_MISSING, error.message) if error.status == 404 else None
    return None if found is None else (found[1], found[2])


def is_quoted_in(error: BaseException, output: str) -> bool:
    """Return whether an error already shows this line of a program's output."""
    return output in str(error)

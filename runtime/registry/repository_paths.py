"""Maps image names to and from repository paths in the cluster's registry. Does no I/O.

For example, image ``team/web`` in namespace `shop` has the path ``shop/team/web``.

Source: the reference grammar of the distribution project. A path component consists of lowercase letters and digits,
separated by ``.``, ``_``, ``__`` or any number of dashes.
"""

import re

from consensus.model.cluster_image import tagged

_COMPONENT = re.compile(r"[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*")
_PORT = re.compile(r"(?P<host>.+)--(?P<port>[0-9]+)")
_ENCODED = "x--"


def to_repository_path(namespace: str, image: str) -> str:
    """Return an image's repository path, which begins with the namespace and has no tag."""
    first, slash, rest = tagged(image).rpartition(":")[0].partition("/")
    if not _COMPONENT.fullmatch(namespace) or namespace.startswith(_ENCODED):
        namespace = _ENCODED + namespace.encode().hex()
    return f"{namespace}/{first.replace(':', '--') if slash else first}{slash}{rest}"


def to_engine_name(address: str, namespace: str, image: str) -> str:
    """Return the tagged name that an engine uses for `image` from the registry at `address`."""
    return f"{address}/{to_repository_path(namespace, image)}:{tagged(image).rpartition(':')[2]}"


def to_user_facing_name(address: str, name: str) -> str:
    """Convert an engine's image `name` to the name that users know, keeping its tag or digest."""
    if not name.startswith(f"{address}/"):
        return name
    path = name.removeprefix(f"{address}/")
    mark = "@" if "@" in path else ":"
    path, _, end = path.partition(mark)
    found = parse_repository_path(path)
    return name if found is None else f"{found[1]}{mark}{end}"


def parse_repository_path(path: str) -> tuple[str, str] | None:
    """Split a repository `path` into its namespace and untagged image name; None if it has no namespace."""
    namespace, _, name = path.partition("/")
    if not name:
        return None
    if namespace.startswith(_ENCODED):
        try:
            namespace = bytes.fromhex(namespace.removeprefix(_ENCODED)).decode()
        except ValueError:
            return None
    first, slash, rest = name.partition("/")
    port = _PORT.fullmatch(first) if slash else None
    return namespace, name if port is None else f"{port['host']}:{port['port']}/{rest}"

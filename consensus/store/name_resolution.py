"""Pure functions that resolve namespaced names to the keys of rows in the cluster state.

Names are unique within their namespace. A row's key normally includes its namespace: ``shop/web``. Two kinds of row use
the bare name (``web``) as their key: rows in `default`, if that key is free, and old rows from when names were unique
cluster-wide. Names contain no slash, so keys are unambiguous.

A `NamespaceOfKey` function returns the namespace of the row with a given key, or None if there is no such row.
"""

from collections.abc import Callable, Iterable

from consensus.model.namespace import DEFAULT, qualify_name, split, strip_namespace

NamespaceOfKey = Callable[[str], str | None]
MayView = Callable[[str], bool]
"""A function that returns whether the client may see the rows of a namespace."""


class AmbiguousName(Exception):
    """A bare name matches rows in several namespaces, none of which is `default`.

    Attributes:
        candidates: the matching rows, each as ``namespace/name``.
    """

    def __init__(self, name: str, candidates: list[str]) -> None:
        super().__init__(name, candidates)
        self.name = name
        self.candidates = candidates


def find_row_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str | None:
    """Return the key of the row called `name` in `namespace`; None where there is no such row."""
    return next((key for key in (name, qualify_name(namespace, name)) if find_namespace(key) == namespace), None)


def make_row_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str:
    """Return the key for a new row. No row of `namespace` may be called `name` yet."""
    return name if namespace == DEFAULT and find_namespace(name) is None else qualify_name(namespace, name)


def find_or_make_row_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str:
    """Return the key of the row called `name` in `namespace`, or the key that a new row of that name would get."""
    return find_row_key(find_namespace, namespace, name) or make_row_key(find_namespace, namespace, name)


def resolve_reference(find_namespace: NamespaceOfKey, namespace: str, reference: str, *, sees: MayView) -> str:
    """Resolve a reference in a spec of `namespace` to a row key.

    A bare name means the row in the spec's own namespace. If there is none, it means a row whose key has no namespace,
    provided that the client may see that row. Such a row is in `default`, or dates from when names were unique
    cluster-wide. Otherwise the result is the key that a future row would get.
    """
    given, name = split(reference)
    if given is not None:
        return find_or_make_row_key(find_namespace, given, name)
    own = find_row_key(find_namespace, namespace, name)
    if own is not None:
        return own
    for key in (find_row_key(find_namespace, DEFAULT, name), name):
        owner = None if key is None else find_namespace(key)
        if key is not None and owner is not None and sees(owner):
            return key
    return make_row_key(find_namespace, namespace, name)


def make_shortest_reference(find_namespace: NamespaceOfKey, namespace: str, key: str) -> str:
    """Return the shortest reference to the row `key` from a spec of `namespace`. Inverts `resolve_reference`."""
    owner, name = find_namespace(key), strip_namespace(key)
    if owner is None:
        owner = split(key)[0] or DEFAULT
        return name if owner == namespace else key
    if owner == namespace or resolve_reference(find_namespace, namespace, name, sees=lambda _: True) == key:
        return name
    return qualify_name(owner, name)


def resolve_user_given_name(
    find_namespace: NamespaceOfKey, keys: Iterable[str], reference: str, *, namespace: str | None, sees: MayView
) -> str:
    """Resolve a name that a user typed, either bare or as ``namespace/name``, to a row key.

    Args:
        keys: the keys of all rows. Duplicates are allowed.
        namespace: the namespace for bare names, or None if the client gave none. Then a bare name means the row in
            `default`, or else the only row of that name that the client may see.

    Raises:
        AmbiguousName: the client gave no namespace, and may see several rows of that name.
    """
    given, name = split(reference)
    namespace = given or namespace
    if namespace is not None:
        return find_or_make_row_key(find_namespace, namespace, name)
    in_default = find_row_key(find_namespace, DEFAULT, name)
    if in_default is not None and sees(DEFAULT):
        return in_default
    found = sorted(
        {
            key
            for key in keys
            if strip_namespace(key) == name and (owner := find_namespace(key)) is not None and sees(owner)
        }
    )
    if len(found) > 1:
        raise AmbiguousName(name, sorted(qualify_name(find_namespace(key) or DEFAULT, name) for key in found))
    return found[0] if found else in_default or name


def parse_name_filter(
    find_namespace: NamespaceOfKey, keys: Iterable[str], reference: str, *, namespace: str | None, sees: MayView
) -> tuple[str | None, str]:
    """Resolve a client's name filter to a (namespace, bare name) pair.

    The arguments are the same as for `resolve_user_given_name`. The namespace is None if the client gave none and sees
    no row of that name. Then every namespace matches, because containers and events outlive their app.

    Raises:
        AmbiguousName: as in `resolve_user_given_name`.
    """
    given, name = split(reference)
    namespace = given or namespace
    if namespace is None:
        owner = find_namespace(resolve_user_given_name(find_namespace, keys, name, namespace=None, sees=sees))
        namespace = owner if owner is not None and sees(owner) else None
    return namespace, name

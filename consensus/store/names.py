"""Which row a name means. Pure.

Names are unique in their namespace. The key of a row is its bare name where that is free: for rows of `default`, and
for rows that were stored while names were unique in the whole cluster. Any other row has its namespace in the key:
``shop/web``. Names have no slash, so a key never means two rows.

A `NamespaceOfKey` gives the namespace of a row by its key, or None where no row has that key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from consensus.model.namespace import DEFAULT, qualified, short, split

NamespaceOfKey = Callable[[str], str | None]
MayView = Callable[[str], bool]
"""Whether a client may see the rows of a namespace."""


class AmbiguousName(Exception):
    """A name without a namespace that rows of several namespaces have, none of them in `default`.

    Attributes:
        candidates: those rows, each as ``namespace/name``.
    """

    def __init__(self, name: str, candidates: list[str]) -> None:
        super().__init__(name, candidates)
        self.name = name
        self.candidates = candidates


def find_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str | None:
    """Return the key of the row called `name` in `namespace`; None where there is no such row."""
    return next((key for key in (name, qualified(namespace, name)) if find_namespace(key) == namespace), None)


def make_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str:
    """Return the key for a new row. No row of `namespace` may be called `name` yet."""
    return name if namespace == DEFAULT and find_namespace(name) is None else qualified(namespace, name)


def find_or_make_key(find_namespace: NamespaceOfKey, namespace: str, name: str) -> str:
    """Return the key of the row called `name` in `namespace`, or the key that a new row of that name would get."""
    return find_key(find_namespace, namespace, name) or make_key(find_namespace, namespace, name)


def resolve_reference(find_namespace: NamespaceOfKey, namespace: str, reference: str, *, sees: MayView) -> str:
    """Return the key that `reference`, in the spec of a row of `namespace`, means.

    A bare name means the row in the spec's own namespace. Where there is none, it means the row that had this name
    while names were unique in the whole cluster, if the client may see that row; else a row that may come later.
    """
    given, name = split(reference)
    if given is not None:
        return find_or_make_key(find_namespace, given, name)
    own = find_key(find_namespace, namespace, name)
    if own is not None:
        return own
    for key in (find_key(find_namespace, DEFAULT, name), name):
        owner = None if key is None else find_namespace(key)
        if key is not None and owner is not None and sees(owner):
            return key
    return make_key(find_namespace, namespace, name)


def make_reference(find_namespace: NamespaceOfKey, namespace: str, key: str) -> str:
    """Return the shortest reference to the row `key` in the spec of a row of `namespace`: the inverse of
    `resolve_reference`."""
    owner, name = find_namespace(key), short(key)
    if owner is None:
        owner = split(key)[0] or DEFAULT
        return name if owner == namespace else key
    if owner == namespace or resolve_reference(find_namespace, namespace, name, sees=lambda _: True) == key:
        return name
    return qualified(owner, name)


def resolve_typed_name(
    find_namespace: NamespaceOfKey, keys: Iterable[str], reference: str, *, namespace: str | None, sees: MayView
) -> str:
    """Return the key of the row that a client means by `reference`, a name or ``namespace/name``.

    Args:
        keys: of all rows; a key may occur more than once.
        namespace: where the client looks for bare names; None where the client says nothing about it. Then a bare name
            means the row in `default`, or else the only row of that name that the client may see.

    Raises:
        AmbiguousName: the client says no namespace and may see several such rows.
    """
    given, name = split(reference)
    namespace = given or namespace
    if namespace is not None:
        return find_or_make_key(find_namespace, namespace, name)
    in_default = find_key(find_namespace, DEFAULT, name)
    if in_default is not None and sees(DEFAULT):
        return in_default
    found = sorted(
        {key for key in keys if short(key) == name and (owner := find_namespace(key)) is not None and sees(owner)}
    )
    if len(found) > 1:
        raise AmbiguousName(name, sorted(qualified(find_namespace(key) or DEFAULT, name) for key in found))
    return found[0] if found else in_default or name


def parse_name_filter(
    find_namespace: NamespaceOfKey, keys: Iterable[str], reference: str, *, namespace: str | None, sees: MayView
) -> tuple[str | None, str]:
    """Return the namespace and the bare name that a client filters by with `reference`.

    The arguments are as in `resolve_typed_name`.

    The namespace is None where the client sees no row of that name: then rows of every namespace match, because
    containers and events outlive the app that they belong to.

    Raises:
        AmbiguousName: as `resolve_typed_name`.
    """
    given, name = split(reference)
    namespace = given or namespace
    if namespace is None:
        owner = find_namespace(resolve_typed_name(find_namespace, keys, name, namespace=None, sees=sees))
        namespace = owner if owner is not None and sees(owner) else None
    return namespace, name

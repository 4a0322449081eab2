"""Finds secret references that would reach a container unexpanded, and explains how to fix them.

An unexpanded reference such as ``$(HIVEMIND_SECRET_PASSWORD)`` is publicly known text, and the application would use it
as its password or key.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator

from msgspec import Struct

from consensus.model.namespace import strip_namespace
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.secret_references import EXPANDED_FIELDS, MIN_SECRET_LENGTH, PREFIX, REFERENCE, VARIABLES_SECRET
from consensus.model.side_container import SideContainer
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.secret_and_config_usage import FIELDS, list_secret_or_config_mounts
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State

_MAX_NAMED = 10
OpenSecret = Callable[[State, str, int], bytes]
"""A function that takes (state, key, version) and returns the secret's value. Raises SecretUnavailable."""
MountedVersion = tuple[str, str, int]
"""The table, key and version of a secret or config file."""


class UnresolvedSecretReference(Struct, frozen=True):
    """A secret reference that would not be expanded.

    Attributes:
        variable: the variable's name without the prefix.
        is_expandable: whether defining the variable would resolve the reference in this place.
    """

    place: str
    variable: str
    is_expandable: bool


def find_unresolved_in_fields(
    value: object, place: str = "", defined: Container[str | None] | None = None
) -> Iterator[UnresolvedSecretReference]:
    """Yield the unresolved references in all strings within `value`, such as a spec.

    `defined` holds the variables that nodes expand at `place`, or is None if nodes expand nothing there.
    """
    match value:
        case str():
            for name in REFERENCE.findall(value):
                if defined is None or name not in defined:
                    yield UnresolvedSecretReference(place, name.removeprefix(PREFIX), is_expandable=defined is not None)
        case list() | tuple():
            for index, item in enumerate(value):
                yield from find_unresolved_in_fields(item, f"{place}[{index}]", defined)
        case dict():
            for key, item in value.items():
                yield from find_unresolved_in_fields(key, place)
                yield from find_unresolved_in_fields(item, f"{place}.{key}", defined)
        case Struct():
            if isinstance(value, WorkloadSpec | SideContainer):
                defined = {mount.env for mount in (*value.secrets, *value.configs)}
            for name in value.__struct_fields__:
                if item := getattr(value, name):
                    path = f"{place}.{name}" if place else name
                    yield from find_unresolved_in_fields(item, path, defined if name in EXPANDED_FIELDS else None)


def find_unresolved_in_content(
    content: bytes, place: str, *, is_expandable: bool = False
) -> Iterator[UnresolvedSecretReference]:
    """Yield the references in the content of a secret or config file.

    Nodes never expand these. A deploy of files expands them before it stores the content.
    """
    if PREFIX.encode() in content:
        yield from find_unresolved_in_fields(content.decode(errors="replace"), place, () if is_expandable else None)


def list_mounted_versions(state: State, spec: WorkloadSpec) -> Iterator[MountedVersion]:
    """Yield the existing secret and config versions that the containers get. `spec` may use names or row keys."""
    for table in FIELDS:
        for mount in list_secret_or_config_mounts(spec, table):
            if (
                key := find_row_key(make_namespace_lookup(state, table), spec.namespace, strip_namespace(mount.name))
            ) is not None:
                row = getattr(state, table)[key]
                if (version := mount.used_version or row.version) in row.versions:
                    yield table, key, version


def find_unresolved_in_stored_version(
    state: State, mounted: MountedVersion, open_secret: OpenSecret, *, is_expandable: bool = False
) -> Iterator[UnresolvedSecretReference]:
    """Return the references in a stored secret or config file. Raises SecretUnavailable."""
    table, key, version = mounted
    if table == "secrets":
        noun, content = "secret", open_secret(state, key, version)
    else:
        noun, content = "config file", state.config_versions[make_version_row_key(key, version)].content
    return find_unresolved_in_content(content, f"{noun} {strip_namespace(key)}", is_expandable=is_expandable)


def describe_unresolved(found: Iterable[UnresolvedSecretReference]) -> str:
    """Format the references for a message, each with the first place where it occurs."""
    places: dict[str, str] = {}
    for each in found:
        places.setdefault(each.variable, each.place)
    listed = _join_truncated(f"$({PREFIX}{variable}) in {place}" for variable, place in places.items())
    return f"unresolved secret reference{'s' if len(places) > 1 else ''} {listed}"


def suggest_fix_for_standalone_spec(namespace: str, found: Collection[UnresolvedSecretReference]) -> str:
    """Return the fix for a standalone app or job, which is not deployed from a stack's files, manifests or a chart."""
    flags = _join_truncated(f"`--secret {PREFIX}{each.variable}=NAME`" for each in found if each.is_expandable)
    advice = (
        f"Replace each reference with a value, or store the value with `hivemind secret create NAME -n {namespace}`"
        f" and give it to the container with {flags}"
    )
    return _combine_advice(advice, found)


def suggest_fix_for_stack_files(state: State, namespace: str, found: Collection[UnresolvedSecretReference]) -> str:
    """Return the fix for a stack, manifests or a Helm release."""
    # List all the variables, because the secret can only be rewritten as a whole.
    lines = ", ".join(dict.fromkeys(f"{each.variable}=VALUE" for each in found if each.is_expandable))
    write = f"Write {lines} to a file, one per line and with values of at least {MIN_SECRET_LENGTH} characters"
    if (preview := state.previews.get(namespace)) is not None:
        advice = (
            f"{write}, along with the previews' other secret variables. Run `hivemind secret create NAME FILE -n"
            f" {preview.stack}` and `hivemind stack previews enable {preview.stack} --variables-secret NAME`, and push"
            " again. Previews of forks get no secrets, so their files must have no references"
        )
    elif find_row_key(make_namespace_lookup(state, "secrets"), namespace, VARIABLES_SECRET) is None:
        advice = f"{write}. Run `hivemind secret create {VARIABLES_SECRET} FILE -n {namespace}`, and deploy again"
    else:
        advice = (
            f"{write}. Add the variables that secret {VARIABLES_SECRET} has now, because the file replaces them"
            f" (`hivemind help secrets` shows how to read them). Run `hivemind secret update {VARIABLES_SECRET} FILE"
            f" -n {namespace}`, and deploy again"
        )
    return _combine_advice(advice, found)


def suggest_fix_for_unexpandable_fields(found: Iterable[UnresolvedSecretReference]) -> str:
    """Return the fix for places where references are never expanded."""
    return (
        f"References are not expanded in {_join_truncated(each.place for each in found)}: write the value itself there"
    )


def _combine_advice(advice: str, found: Collection[UnresolvedSecretReference]) -> str:
    """Combine `advice` for the expandable references with the fix for the others."""
    if not (others := [each for each in found if not each.is_expandable]):
        return advice
    return suggest_fix_for_unexpandable_fields(others) + (f". {advice}" if len(others) < len(found) else "")


def _join_truncated(texts: Iterable[str]) -> str:
    unique = list(dict.fromkeys(texts))
    more = len(unique) - _MAX_NAMED
    return ", ".join(unique[:_MAX_NAMED]) + (f" and {more} more" if more > 0 else "")

"""Keeps secret variables' values out of specs, where viewers, histories, the Raft log and backups would see them.

A spec gets a reference in place of each value, and mounts a secret that holds the value: see
`consensus.model.secret_references`. Stack variables already reach the files as references. Specs are searched only for
values that arrive as plain text, as in a Helm chart. That search happens only once, and skips the specs that Hivemind
generates.
"""

import base64
import hashlib
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.decrypted import NAME_PREFIX
from api.deploy_engine.model.desired_state import ComposeContent, DeployNote, DesiredObjects
from consensus.encoding.expansion_limits import limit_document_expansion, spend
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataMount
from consensus.model.secret_references import (
    EXPANDED_FIELDS,
    EXPANSION_LIMIT_NAME,
    PREFIX,
    REFERENCE,
    assign_reference_names,
    expand_references,
)
from consensus.model.workload import WorkloadSpec

_MIN_WARNED_LENGTH = 8
"""Shorter values get no warning, because variable files also hold names, tags and ports."""
_OWN_LABELS = "hivemind."
_MATCH = "_AS_TEXT"
_DATA_DIRECTORY = "PGDATA"
"""Nodes read this variable from the spec to find the files of a database."""
Variables = Sequence[tuple[str, str]]


def map_secret_references(variables: Variables) -> dict[str, str]:
    """Return the secret variables' values that must be hidden in specs, by reference name.

    If two variables have the same name, the first one gets the reference with that name.
    """
    return {reference: value for reference, _, value in assign_reference_names(variables)}


def replace_and_mount_secret_values(wanted: DesiredObjects, variables: Variables) -> DesiredObjects:
    """Return `wanted` with the values of `variables` replaced by references, plus the secrets that hold them."""
    values = map_secret_references(variables)
    wanted, found = replace_values_with_references(wanted, values)
    return mount_referenced_secrets(convert_configs_to_secrets(wanted, values.values()), values | found)


@limit_document_expansion(EXPANSION_LIMIT_NAME)
def replace_values_with_references(
    wanted: DesiredObjects, values: Mapping[str, str]
) -> tuple[DesiredObjects, dict[str, str]]:
    """Replace each occurrence of one of `values` with a reference. Return the result and the values that were found.

    Text may equal a variable's value by coincidence, and must then not change when the variable does. So if the files
    also use that variable by name, the matched text gets its own reference, separate from the variable's.
    """
    if not values:
        return wanted, {}
    decrypted = {name: value for name, value in values.items() if name.startswith(PREFIX + NAME_PREFIX)}
    visible = _join_visible_texts(wanted) if decrypted else ""
    # SOPS also encrypts names and paths. Hiding those elsewhere protects nothing, and breaks label selectors.
    public = {name: value for name, value in decrypted.items() if value in visible}
    taken = list_used_secret_references(wanted) - decrypted.keys()
    names = {
        value: name + _MATCH * (name in taken) for name, value in reversed([*values.items()]) if name not in public
    }
    # Match existing references first, to keep them intact even if their names contain a value.
    pattern = re.compile("|".join([REFERENCE.pattern, *map(re.escape, sorted(names, key=len, reverse=True))]))
    found: dict[str, str] = {}

    def make_reference(match: re.Match[str]) -> str:
        if match[1]:
            return match[0]
        found[name := names[match[0]]] = match[0]
        spend(size=len(name))
        return f"$({name})"

    def convert(container: Any) -> Any:
        hidden = map_expandable_strings(
            container, lambda text: pattern.sub(make_reference, expand_references(text, public))
        )
        if _DATA_DIRECTORY in container.env:
            directory = expand_references(container.env[_DATA_DIRECTORY], public)
            hidden = replace(hidden, env=hidden.env | {_DATA_DIRECTORY: directory})
        return hidden

    return map_containers(wanted, convert), found


def convert_configs_to_secrets(wanted: DesiredObjects, values: Collection[str]) -> DesiredObjects:
    """Convert each config file that contains a secret reference or one of `values` into a secret."""

    def is_secret(content: ComposeContent) -> bool:
        is_text = content.encoding == "text"
        return has_secret_reference(content) or (is_text and any(value in (content.content or "") for value in values))

    moved = {name: derive_secret_name("config", name) for name, each in wanted.configs.items() if is_secret(each)}

    def convert[C: ContainerSettings](container: C) -> C:
        mounts = [_to_secret_mount(mount, moved[mount.name]) for mount in container.configs if mount.name in moved]
        left = [mount for mount in container.configs if mount.name not in moved]
        return replace(container, secrets=[*container.secrets, *mounts], configs=left) if mounts else container

    secrets = {**wanted.secrets, **{secret: replace(wanted.configs[name], name=None) for name, secret in moved.items()}}
    configs = {name: content for name, content in wanted.configs.items() if name not in moved}
    return replace(map_containers(wanted, convert), secrets=secrets, configs=configs) if moved else wanted


@limit_document_expansion(EXPANSION_LIMIT_NAME)
def mount_referenced_secrets(
    wanted: DesiredObjects, values: Mapping[str, str], *, existing: Collection[str] = (), frozen: Collection[str] = ()
) -> DesiredObjects:
    """Add a secret mount for each reference in a container, and add the secrets that hold the values.

    The references in `existing` already have a secret, and need no value. The secrets of `frozen` references keep their
    current values.
    """
    if not (values or existing):
        return wanted
    used: set[str] = set()

    def convert[C: ContainerSettings](container: C) -> C:
        referred = [name for name in list_container_secret_references(container) if name in values or name in existing]
        # The container gets each value in place of its name.
        spend(size=sum(len(values.get(name, "")) for name in referred))
        names = sorted(set(referred) - {mount.env for mount in (*container.secrets, *container.configs)})
        used.update(names)
        return (
            replace(container, secrets=[*container.secrets, *map(make_secret_variable_mount, names)])
            if names
            else container
        )

    def fill(content: ComposeContent) -> ComposeContent:
        content = decode_text(content)
        return (
            replace(content, content=expand_references(content.content or "", values))
            if has_secret_reference(content)
            else content
        )

    wanted = map_containers(wanted, convert)
    secrets = {name: fill(content) for name, content in wanted.secrets.items()}
    for name in sorted(used.intersection(values).difference(frozen)):
        secrets[make_secret_variable_mount(name).name] = ComposeContent(content=values[name])
    return replace(wanted, secrets=secrets)


def make_secret_variable_mount(reference: str) -> DataMount:
    """Return the mount that gives a container the value of a reference."""
    return DataMount(name=derive_secret_name("variable", reference), env=reference)


def is_secret_variable_mount(mount: DataMount) -> bool:
    return (
        mount.env is not None
        and mount.env.startswith(PREFIX)
        and mount.name == make_secret_variable_mount(mount.env).name
    )


def list_used_secret_references(wanted: DesiredObjects) -> set[str]:
    """Return the names of the secret references in the fields where nodes expand them."""
    return {
        name
        for spec in wanted.workloads
        for _, each in spec.containers
        for name in list_container_secret_references(each)
    }


def list_container_secret_references(container: ContainerSettings) -> list[str]:
    """Return each occurrence of a secret reference that nodes expand in the container's settings."""
    found: list[str] = []

    def collect(text: str) -> str:
        found.extend(REFERENCE.findall(text))
        return text

    map_expandable_strings(container, collect)
    return found


def map_containers(wanted: DesiredObjects, convert: Callable[[Any], Any]) -> DesiredObjects:
    apps = {name: convert(spec).map_side_containers(convert) for name, spec in wanted.apps.items()}
    return replace(
        wanted, apps=apps, jobs={name: convert(spec).map_side_containers(convert) for name, spec in wanted.jobs.items()}
    )


def _join_visible_texts(wanted: DesiredObjects) -> str:
    """Return the concatenated text of all fields that cannot hold references, and so stay visible."""

    def clear[C: ContainerSettings](container: C) -> C:
        cleared: C = map_expandable_strings(container, lambda _: "")
        if isinstance(cleared, AppSpec):
            # A token in a header is a real secret. It stays hidden elsewhere, and `warn_of_exposed_secrets` warns about
            # the route.
            return replace(cleared, routes=[replace(route, headers=None) for route in cleared.routes])
        return cleared

    def list_texts(value: Any) -> Iterator[str]:
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict | list | tuple):
            for item in value.values() if isinstance(value, dict) else value:
                yield from list_texts(item)

    specs = [clear(spec).map_side_containers(clear) for spec in wanted.workloads]
    directories = [spec.env.get(_DATA_DIRECTORY) for spec in wanted.workloads]
    return "\0".join(set(list_texts(msgspec.to_builtins([specs, directories, list(wanted.policies.values())]))))


def decode_text(content: ComposeContent) -> ComposeContent:
    """Decode `content` to text if it is base64 of a text with references, as in a Kubernetes Secret."""
    if content.encoding == "text":
        return content
    try:
        text = base64.b64decode("".join((content.content or "").split()), validate=True).decode()
    except ValueError:
        # Binary data, or invalid base64 that its operation refuses.
        return content
    return replace(content, content=text, encoding="text") if REFERENCE.search(text) else content


def has_secret_reference(content: ComposeContent) -> bool:
    """Return whether a secret or config file refers to a secret variable. Binary content never does."""
    content = decode_text(content)
    return content.encoding == "text" and REFERENCE.search(content.content or "") is not None


def derive_secret_name(kind: str, name: str) -> str:
    """Derive a valid secret name. A hash suffix distinguishes names that differ only in case or in a truncated part."""
    word = re.sub(r"[^a-z0-9]+", "-", name.removeprefix(PREFIX).lower())[:40].strip("-")
    return f"{kind}.{word}-{hashlib.sha256(name.encode()).hexdigest()[:6]}"


def _to_secret_mount(mount: DataMount, secret: str) -> DataMount:
    """Convert a config file mount into a mount of `secret` at the same location."""
    return replace(mount, name=secret, target=None if mount.env else mount.path("config"))


def map_expandable_strings(value: Any, change: Callable[[str], str]) -> Any:
    """Return `value` with `change` applied to each string in which nodes expand references."""
    match value:
        case str():
            return change(value)
        case list():
            return [map_expandable_strings(item, change) for item in value]
        case dict():
            return {
                key: item if key.startswith(_OWN_LABELS) else map_expandable_strings(item, change)
                for key, item in value.items()
            }
        case Struct():
            names = EXPANDED_FIELDS.intersection(value.__struct_fields__)
            return replace(value, **{name: map_expandable_strings(getattr(value, name), change) for name in names})
    return value


def warn_of_exposed_secrets(spec: WorkloadSpec, values: Mapping[str, str]) -> Iterator[DeployNote]:
    """Yield a warning for each field that contains the value of a secret variable in plain text."""
    for field, content in msgspec.to_builtins(spec).items():
        text = msgspec.json.encode(content).decode() if field not in ("name", "namespace", "secrets", "labels") else ""
        for name, value in values.items():
            if len(value) >= _MIN_WARNED_LENGTH and msgspec.json.encode(value).decode()[1:-1] in text:
                variable = name.removeprefix(PREFIX)
                yield DeployNote(
                    f"{spec.name}: {field}", f"shows the secret variable {variable} to all who may see the stack"
                )

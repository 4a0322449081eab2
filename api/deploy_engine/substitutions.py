"""Keeps the values of secret variables out of specs, where viewers, histories, the log and backups would have them.

The files have got the values before the API sees them. Each value moves into a secret, and a reference takes its place:
see `consensus.model.secret_references`. Pure.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.decrypted import NAME_PREFIX
from api.deploy_engine.notes import Note
from api.deploy_engine.wanted import ComposeContent, Wanted
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.expansion import limit_document, spend
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.secret_references import EXPANDED_FIELDS, GROWTH, PREFIX, REFERENCE, expand, list_references
from consensus.model.workload import WorkloadSpec

_SHORTEST_NOTED = 8
"""Files of variables also hold names, tags and ports, about which nobody needs a warning."""
_OWN_LABELS = "hivemind."
C = TypeVar("C", bound=ContainerSettings)
W = TypeVar("W", AppSpec, JobSpec)
Variables = Sequence[tuple[str, str]]


def name_references(variables: Variables) -> dict[str, str]:
    """Return the values that are worth hiding, by the names of their references. The first of a name gets that name."""
    return {reference: value for reference, _, value in list_references(variables)}


@limit_document(GROWTH)
def conceal(wanted: Wanted, variables: Variables) -> Wanted:
    """Return `wanted` with references for the values of `variables`, and with the secrets that hold them.

    A config file with such a value becomes a secret. Notes name the fields that cannot hide one.
    """
    values = name_references(variables)
    if not values:
        return wanted
    decrypted = {name: value for name, value in values.items() if name.startswith(PREFIX + NAME_PREFIX)}
    visible = _join_visible_texts(wanted) if decrypted else ""
    # SOPS encrypts names and paths, too. Hiding those elsewhere protects nothing, and breaks selectors of labels.
    public = {name: value for name, value in decrypted.items() if value in visible}
    names = {value: name for name, value in reversed(values.items()) if name not in public}
    # A reference in the files stays whole, although its name may contain a value.
    pattern = re.compile("|".join([REFERENCE.pattern, *map(re.escape, sorted(names, key=len, reverse=True))]))

    def make_reference(found: re.Match[str]) -> str:
        name = found[1] or names[found[0]]
        # The spec gets the name, and the container the value.
        spend(size=max(len(name), len(values.get(name, ""))))
        return f"$({name})"

    def fill(content: ComposeContent) -> ComposeContent:
        content = decode_text(content)
        is_text = content.content is not None and content.encoding == "text"
        return replace(content, content=expand(content.content or "", values)) if is_text else content

    configs = {name: fill(content) for name, content in wanted.configs.items()}
    moved = {name: name_secret("config", name) for name, each in configs.items() if _holds(each, names)}
    used: set[str] = set()

    def convert(container: C) -> C:
        referred: set[str] = set()

        def refer(text: str) -> str:
            hidden = pattern.sub(make_reference, expand(text, public))
            referred.update(name for name in REFERENCE.findall(hidden) if name in values)
            return hidden

        container = _map_texts(container, refer)
        used.update(referred)
        mounts = [DataMount(name=name_secret("variable", name), env=name) for name in sorted(referred)]
        mounts += [_move(mount, moved[mount.name]) for mount in container.configs if mount.name in moved]
        left = [mount for mount in container.configs if mount.name not in moved]
        return replace(container, secrets=[*container.secrets, *mounts], configs=left) if mounts else container

    def convert_all(specs: Mapping[str, W]) -> dict[str, W]:
        return {name: convert(spec).with_sides(convert) for name, spec in specs.items()}

    apps, jobs = convert_all(wanted.apps), convert_all(wanted.jobs)
    secrets = {
        **{name: fill(content) for name, content in wanted.secrets.items()},
        **{name_secret("variable", name): ComposeContent(content=values[name]) for name in sorted(used)},
        **{secret: replace(configs[name], name=None) for name, secret in moved.items()},
    }
    notes = [note for spec in (*apps.values(), *jobs.values()) for note in _note_shown(spec, values)]
    kept = {name: content for name, content in configs.items() if name not in moved}
    return replace(wanted, apps=apps, jobs=jobs, secrets=secrets, configs=kept, notes=(*wanted.notes, *notes))


def _join_visible_texts(wanted: Wanted) -> str:
    """Return the texts of all fields that cannot have references."""

    def clear(container: C) -> C:
        cleared: C = _map_texts(container, lambda _: "")
        if isinstance(cleared, AppSpec):
            # A token in a header is no name. It stays hidden elsewhere, and `_note_shown` warns about the route.
            return replace(cleared, routes=[replace(route, headers=None) for route in cleared.routes])
        return cleared

    def list_texts(value: Any) -> Iterator[str]:
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict | list | tuple):
            for item in value.values() if isinstance(value, dict) else value:
                yield from list_texts(item)

    specs = [clear(spec).with_sides(clear) for spec in wanted.workloads]
    # Nodes read this variable from the spec to find the files of a database.
    directories = [spec.env.get("PGDATA") for spec in wanted.workloads]
    return "\0".join(set(list_texts(msgspec.to_builtins([specs, directories, list(wanted.policies.values())]))))


def decode_text(content: ComposeContent) -> ComposeContent:
    """Return `content` as text if it is base64 of a text with references, as in a Kubernetes Secret."""
    if content.encoding == "text":
        return content
    try:
        text = base64.b64decode("".join((content.content or "").split()), validate=True).decode()
    except ValueError:
        # Binary data, or invalid base64 that its operation refuses.
        return content
    return replace(content, content=text, encoding="text") if REFERENCE.search(text) else content


def _holds(content: ComposeContent, names: Mapping[str, str]) -> bool:
    """Return whether a config file has a secret value. Only texts get variables."""
    return content.encoding == "text" and any(value in (content.content or "") for value in names)


def name_secret(kind: str, name: str) -> str:
    """Return a valid name of a secret. The hash tells names apart that differ only in case, or at their ends."""
    word = re.sub(r"[^a-z0-9]+", "-", name.removeprefix(PREFIX).lower())[:40].strip("-")
    return f"{kind}.{word}-{hashlib.sha256(name.encode()).hexdigest()[:6]}"


def _move(mount: DataMount, secret: str) -> DataMount:
    """Return the mount of a config file as that of a secret at the same place."""
    return replace(mount, name=secret, target=None if mount.env else mount.path("config"))


def _map_texts(value: Any, change: Callable[[str], str]) -> Any:
    """Return `value` with the result of `change` for each text in which nodes expand references."""
    match value:
        case str():
            return change(value)
        case list():
            return [_map_texts(item, change) for item in value]
        case dict():
            return {
                key: item if key.startswith(_OWN_LABELS) else _map_texts(item, change) for key, item in value.items()
            }
        case Struct():
            names = EXPANDED_FIELDS.intersection(value.__struct_fields__)
            return replace(value, **{name: _map_texts(getattr(value, name), change) for name in names})
    return value


def _note_shown(spec: WorkloadSpec, values: Mapping[str, str]) -> Iterator[Note]:
    for field, content in msgspec.to_builtins(spec).items():
        text = msgspec.json.encode(content).decode() if field not in ("name", "namespace", "secrets", "labels") else ""
        for name, value in values.items():
            if len(value) >= _SHORTEST_NOTED and msgspec.json.encode(value).decode()[1:-1] in text:
                variable = name.removeprefix(PREFIX)
                yield Note(
                    f"{spec.name}: {field}", f"shows the secret variable {variable} to all who may see the stack"
                )

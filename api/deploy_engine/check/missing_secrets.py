"""Rejects files that refer to secret variables for which their namespace has no value.

Admission also checks each changed object. This check additionally covers the unchanged ones, and reports all missing
variables at once.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import decode_text
from api.http.errors import UnresolvedReference
from consensus.queries.apps.unresolved_secret_references import (
    UnresolvedSecretReference,
    describe_unresolved,
    find_unresolved_in_fields,
    suggest_fix_for_stack_files,
)
from consensus.store.state import State


def refuse_unresolved_secrets(state: State, namespace: str, wanted: DesiredObjects) -> None:
    """Raise `UnresolvedReference` if `wanted` still has an unresolved reference after secret variables were bound."""
    if found := list(find_unresolved_secret_references(wanted)):
        if wanted.project is not None:
            # Every field of a compose file takes the value of a variable.
            found = [replace(each, is_expandable=True) for each in found]
        raise UnresolvedReference(
            f"{describe_unresolved(found)}. {suggest_fix_for_stack_files(state, namespace, found)}"
        )


def find_unresolved_secret_references(wanted: DesiredObjects) -> Iterator[UnresolvedSecretReference]:
    for spec in wanted.workloads:
        yield from (replace(each, place=f"{each.place} of {spec.name}") for each in find_unresolved_in_fields(spec))
    for name, volume in wanted.volumes.items():
        yield from (replace(each, place=f"{each.place} of volume {name}") for each in find_unresolved_in_fields(volume))
    for noun, contents in (("secret", wanted.secrets), ("config file", wanted.configs)):
        for name, content in contents.items():
            yield from find_unresolved_in_fields(decode_text(content).content, f"{noun} {name}", defined=())

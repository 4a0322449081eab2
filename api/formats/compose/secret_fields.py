"""Substitutes the values of secret variables into compose fields that cannot hold references. Pure.

A secret variable normally stays a reference, which the node expands when it starts the container. That works only in
some fields, such as the environment and the command.
"""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.formats.compose.loader.secret_references import FieldPath, format_field_path, map_strings_with_references
from api.formats.compose.unsupported_keys import IGNORED_KEYS
from consensus.encoding.expansion_limits import limit_document_expansion
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.secret_references import (
    EXPANSION_LIMIT_NAME,
    fill_in_secret_values,
    format_secret_exposure_warning,
    list_variables,
    mask_secret_values,
)
from consensus.queries.apps.unresolved_secret_references import UnresolvedSecretReference
lazy from api.formats.compose.loader.normalisation import convert_field_after_substitution

_UNSELECTED = "x-hivemind-unselected"
_SERVICES = ("services", _UNSELECTED)


class SecretSubstitutionResult(Struct, frozen=True, kw_only=True):
    """A compose project after the substitution of secret values.

    The only references left are those that nodes expand, and those that have no value.

    Attributes:
        notes: a warning for each field that exposes a value, and a refusal for each value that is invalid for its
            field.
        missing: the references that needed a value but have none.
        used: the substituted values, keyed by variable name.
        labels: the original text of each substituted Traefik label, keyed by (label name, substituted text).
    """

    document: Mapping[str, Any]
    notes: list[DeployNote]
    missing: list[UnresolvedSecretReference]
    used: dict[str, str]
    labels: dict[tuple[str, str], str]

    def mask_secret_values(self, wanted: DesiredObjects) -> DesiredObjects:
        """Return `wanted` with the secret values in its labels and notes replaced by references again."""

        def restore[W: (AppSpec, JobSpec)](specs: Mapping[str, W]) -> dict[str, W]:
            return {
                name: replace(
                    spec, labels={key: self.labels.get((key, text), text) for key, text in spec.labels.items()}
                )
                for name, spec in specs.items()
            }

        if not self.used:
            return wanted
        notes = (
            *self.notes,
            *(replace(note, message=mask_secret_values(note.message, self.used)) for note in wanted.notes),
        )
        return replace(wanted, apps=restore(wanted.apps), jobs=restore(wanted.jobs), notes=notes)


@limit_document_expansion(EXPANSION_LIMIT_NAME)
def substitute_secret_values(
    compose: Mapping[str, Any], secret_values: Mapping[str, str], *, labels_make_routes: bool = True
) -> SecretSubstitutionResult:
    """Substitute `secret_values`, keyed by variable name, into the fields that cannot hold references.

    `labels_make_routes` says whether Traefik labels are translated into routes, which expose their contents. It is
    false if an app runs Traefik itself. Raises TooLarge.
    """
    notes: list[DeployNote] = []
    missing: list[UnresolvedSecretReference] = []
    used: dict[str, str] = {}
    labels: dict[tuple[str, str], str] = {}
    changed: set[FieldPath] = set()

    def change(path: FieldPath, text: str) -> str:
        if _can_keep_secret_reference(path):
            return text
        if path[2:3] == ("build",):
            # The build node substitutes these.
            unknown = (name for name in list_variables(text) if name not in secret_values)
            missing.extend(
                UnresolvedSecretReference(format_field_path(path), name, is_expandable=True) for name in unknown
            )
            return text
        filled, label = fill_in_secret_values(text, secret_values), _get_label_name_at(path)
        is_of_traefik = label.lower().startswith("traefik.")
        # Basic auth users are stored in a secret, so they are not exposed.
        is_shown = not is_of_traefik or (labels_make_routes and not label.lower().endswith(".basicauth.users"))
        place = format_field_path(path[:-1] if path[-1:] == ("short",) else path)
        for name in list_variables(text):
            if name not in secret_values:
                missing.append(UnresolvedSecretReference(place, name, is_expandable=True))
                continue
            used[name] = secret_values[name]
            changed.add(path[:3])
            if is_shown and path[:1] != (_UNSELECTED,):
                notes.append(DeployNote(place, format_secret_exposure_warning(name)))
        if is_of_traefik:
            labels[label, filled] = text
        return filled

    document = map_strings_with_references(dict(compose), change)
    for path in sorted((path for path in changed if len(path) == 3), key=format_field_path):
        section, name, key = path
        item = document[section].get(name) if isinstance(document[section], dict) else None
        if not (isinstance(item, dict) and key in item):
            continue
        try:
            item[key] = convert_field_after_substitution(
                "services" if section in _SERVICES else str(section), name, key, item[key]
            )
        except ComposeError as error:
            place, _, message = str(error).partition(": ")
            notes.append(DeployNote(place, mask_secret_values(message, used), refused=True))
            del item[key]
    return SecretSubstitutionResult(
        document=document, notes=list(dict.fromkeys(notes)), missing=missing, used=used, labels=labels
    )


def select_exposed_secrets(wanted: DesiredObjects, secret_values: Mapping[str, str]) -> dict[str, str]:
    """Return the entries of `secret_values` that are exposed as plaintext in the translated specs."""
    messages = {note.message for note in wanted.notes}
    return {name: value for name, value in secret_values.items() if format_secret_exposure_warning(name) in messages}


def _get_label_name_at(path: FieldPath) -> str:
    """Return the name of the service's label at `path`; "" for other fields."""
    match path:
        case (section, _, "labels", str(label)) | (section, _, "deploy", "labels", str(label)) if section in _SERVICES:
            return label
    return ""


def _can_keep_secret_reference(path: FieldPath) -> bool:
    """Return whether a field may keep a reference, because nodes expand it there or the field is ignored."""
    if label := _get_label_name_at(path):
        return not label.lower().startswith(("traefik.", "hivemind."))
    match path:
        case ("secrets" | "configs", _, "content") | ("name",):
            return True
        case (section, _, *field) if section in _SERVICES:
            match field:
                case ["command" | "entrypoint" | "environment", _] | ["post_start" | "pre_stop", _, "command", _]:
                    return True
                case ["healthcheck", "test", index]:
                    return index != 0
                case ["logging", "options", option]:
                    return option not in ("max-size", "max-file")
                case [str(key), *_]:
                    return key in IGNORED_KEYS
    return False

"""Substitutes the values of a stack's secret variables into an image build request. Does no I/O."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from api.formats.compose.loader.secret_references import FieldPath, format_field_path, map_strings_with_references
from api.http.errors import InvalidRequest, UnresolvedReference
from consensus.encoding.expansion_limits import limit_document_expansion
from consensus.model.secret_references import (
    EXPANSION_LIMIT_NAME,
    describe_build_arg_leak,
    fill_in_secret_values,
    format_secret_exposure_warning,
    list_variables,
)
from consensus.queries.apps.unresolved_secret_references import UnresolvedSecretReference, describe_unresolved
from runtime.engine.image_build import BuildOptions, BuildRequest


def list_substitutable_fields(request: BuildRequest) -> list[object]:
    """Return the fields of a build request that may contain references to secret variables."""
    secrets = [value.decode(errors="replace") for value in request.credentials.secrets.values()]
    return [request.images, request.options, secrets]


@limit_document_expansion(EXPANSION_LIMIT_NAME)
def substitute_build_secrets(request: BuildRequest, values: Mapping[str, str]) -> tuple[BuildRequest, list[str]]:
    """Substitute `values` into the request, and return it with a warning for each value the image will expose.

    `values` is keyed by variable name.

    Raises:
        UnresolvedReference: a variable has no value, so the build would receive the reference as literal text.
        InvalidRequest: a value is not valid for its field.
    """
    warnings: list[str] = []
    masked: list[str] = []
    missing: list[UnresolvedSecretReference] = []

    def resolve(place: str, text: str) -> str:
        missing.extend(
            UnresolvedSecretReference(place, name, True) for name in list_variables(text) if name not in values
        )
        return fill_in_secret_values(text, values)

    def change(path: FieldPath, text: str) -> str:
        place, names = format_field_path(path), [name for name in list_variables(text) if name in values]
        is_argument = path[:2] == ("options", "args")
        explain = describe_build_arg_leak if is_argument else format_secret_exposure_warning
        label = f"build argument {path[-1]}" if is_argument else place
        warnings.extend(f"{label}: {explain(name)}" for name in names)
        masked.extend(values[name] for name in names if is_argument)
        return resolve(place, text)

    filled = map_strings_with_references(
        {"image": request.images, "options": msgspec.to_builtins(request.options)}, change
    )
    secrets = {
        name: resolve(f"build secret {name}", value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        for name, value in request.credentials.secrets.items()
    }
    # A secret may be a URL, whose password a log could show separately.
    texts = (value.decode(errors="replace") for value in request.credentials.secrets.values())
    masked += (values[name] for text in texts for name in list_variables(text) if name in values)
    if missing:
        raise UnresolvedReference(
            f"{describe_unresolved(missing)}. Set each with"
            f" `hivemind env set --secret NAME=VALUE -n {request.namespace}`,"
            " or write the value itself there"
        )
    try:
        options = msgspec.convert(filled["options"], BuildOptions)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"parameter 'options': {error}") from None
    credentials = replace(request.credentials, secrets=secrets)
    return replace(request, images=filled["image"], options=options, credentials=credentials, masked=masked), warnings

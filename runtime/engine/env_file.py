"""Read a container's secret environment variables from an in-memory file and merge them into its spec."""

from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from consensus.encoding.expansion_limits import TooLarge, limit_document_expansion
from consensus.model.secret_references import EXPANSION_LIMIT_NAME, expand_references
from runtime.engine.base import ContainerSpec
from runtime.engine.errors import InvalidSpec


def read_env_file(path: str) -> dict[str, str]:
    """Return the variables in the JSON file at `path`, or an empty dict if `path` is "". Raises OSError."""
    return msgspec.json.decode(Path(path).read_bytes(), type=dict[str, str]) if path else {}


def with_env_file(spec: ContainerSpec) -> ContainerSpec:
    """Return `spec` with the variables of its `env_file` merged into `env`, and references to them expanded.

    Raises InvalidSpec if the file cannot be read, or the values are too large.
    """
    if not spec.env_file:
        return spec
    try:
        secrets = read_env_file(spec.env_file)
    except OSError as error:
        raise InvalidSpec(f"{spec.name}: its secret variables cannot be read: {error}") from error
    try:
        return _expand_spec(spec, secrets)
    except TooLarge as error:
        raise InvalidSpec(f"{spec.name}: its settings have {error}") from None


@limit_document_expansion(EXPANSION_LIMIT_NAME)
def _expand_spec(spec: ContainerSpec, secrets: Mapping[str, str]) -> ContainerSpec:
    return replace(
        spec,
        command=spec.command and tuple(expand_references(word, secrets) for word in spec.command),
        args=spec.args and tuple(expand_references(word, secrets) for word in spec.args),
        env=merge_env(spec.env, secrets),
        labels={name: expand_references(text, secrets) for name, text in spec.labels.items()},
    )


def merge_env(env: Mapping[str, str], secrets: Mapping[str, str]) -> dict[str, str]:
    """Merge a spec's `env` with the `secrets` from its env file, expanding references to the secrets."""
    return {**{name: expand_references(text, secrets) for name, text in env.items()}, **secrets}

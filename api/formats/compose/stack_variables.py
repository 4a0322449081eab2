"""The variables that the files of a stack get from git's settings and from secrets."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from msgspec import Struct

from api.deploy_engine.settings_store import load_settings
from api.dispatch.call import Call
from api.formats.compose.loader.env_file import parse_env_variables
from api.formats.compose.loader.errors import ComposeError
from api.formats.compose.stored_variables import load_variables
from api.http.errors import Unavailable
from consensus.model.expansion import TooLarge
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.secret import SecretUnavailable
from consensus.queries.git_stacks import find_stack_pipeline
from consensus.queries.namespaces import map_namespaces
from consensus.store.names import find_key
from runtime.pipelines.tools import StepFailed


class StackVariables(Struct, frozen=True):
    """`secrets` are the variables that come from secrets, also those that others override. No log may show them."""

    values: dict[str, str]
    secrets: list[tuple[str, str]]

    @property
    def secret_values(self) -> list[str]:
        return [value for _, value in self.secrets]


def read_variables(config: PipelineStack, open_secret: Callable[[str], bytes]) -> StackVariables:
    """Return the variables of `config`. `open_secret` raises LookupError. Raises StepFailed."""

    def read(field: str, secret: str) -> str:
        try:
            return open_secret(secret).decode("utf-8-sig")
        except LookupError as error:
            raise StepFailed(f"{field}: {error}") from error
        except UnicodeDecodeError:
            raise StepFailed(f"{field}: expected text in secret {secret!r}") from None

    listed: dict[str, str] = {}
    if config.variables_secret is not None:
        try:
            listed = parse_env_variables(read("variables_secret", config.variables_secret))
        except (ComposeError, TooLarge):
            # The parser's message may quote the secret.
            raise StepFailed(
                f"variables_secret: expected lines such as NAME=value in secret {config.variables_secret!r}"
            ) from None
    # As `$(cat file)` does: `echo` and editors end a value with a line break.
    single = {
        name: read(f"secret_variables.{name}", secret).rstrip("\r\n")
        for name, secret in config.secret_variables.items()
    }
    return StackVariables({**listed, **config.variables, **single}, [*listed.items(), *single.items()])


def list_secret_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the names and values of a stack's secret variables; nothing for other namespaces. Raises ApiError."""
    return [*load_settings(call, namespace).secret_variables, *list_other_secret_variables(call, namespace)]


def list_other_secret_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the secret variables that are not settings. Raises ApiError."""
    return [*_list_pipeline_variables(call, namespace), *load_variables(call, namespace).items()]


def _list_pipeline_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the secret variables of a stack from git.

    The newest values come first. Older ones count, too: a run may have read them just before a change, and the history
    of a release has them.
    """
    state, pipeline = call.state, find_stack_pipeline(call.state, namespace)
    if pipeline is None or (config := pipeline.spec.stack_config) is None:
        return []
    home = map_namespaces(state, "secrets")
    keys = {name: find_key(home, pipeline.secret_namespace, name) for name in config.secrets.values()}
    rows = {name: state.secrets[key] for name, key in keys.items() if key is not None}

    def open_secret(age: int, name: str) -> bytes:
        if name not in rows:
            return b""
        versions = sorted(rows[name].versions, reverse=True)
        try:
            return call.deps.secret_values.open(state, rows[name].name, versions[min(age, len(versions) - 1)])
        except SecretUnavailable as error:
            raise Unavailable(str(error)) from None

    found: list[tuple[str, str]] = []
    for age in range(max((len(row.versions) for row in rows.values()), default=0)):
        # No run has deployed with a version that it could not read.
        with suppress(StepFailed):
            found += read_variables(config, partial(open_secret, age)).secrets
    return list(dict.fromkeys(found))

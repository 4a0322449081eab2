"""The variables that the files of a stack from git get."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from api.formats.compose.loader.env_file import parse_env_variables
from api.formats.compose.loader.errors import ComposeError
from consensus.model.expansion import TooLarge
from consensus.model.pipeline_stack import PipelineStack
from runtime.pipelines.tools import StepFailed


class StackVariables(Struct, frozen=True):
    """`secret_values` are those of `values` that come from secrets, which no log may show."""

    values: dict[str, str]
    secret_values: list[str]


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
    return StackVariables({**listed, **config.variables, **single}, [*listed.values(), *single.values()])

"""Reads the secrets that a stack's variables refer to."""

from msgspec.structs import replace

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.deploy_engine.settings.secret_rows import find_secret
from consensus.encoding.expansion_limits import TooLarge
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import make_version_row_key
from consensus.model.stack_deploy import StackDeploy
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.store.state import State


def find_referenced_secrets(state: State, namespace: str, settings: StackSettings) -> list[Secret]:
    """Return the existing secrets that the variables refer to."""
    names = [*(each.secret for each in settings.variables.values()), settings.variables_secret]
    return [row for name in dict.fromkeys(names) if name and (row := find_secret(state, namespace, name))]


def find_version_read_by(state: State, row: Secret, deploy: StackDeploy) -> int | None:
    """Return the version of a secret that `deploy` read, or None if that version is no longer stored.

    If the deploy did not record a version, this is the newest one that existed when it was submitted.
    """
    read = deploy.secret_versions.get(row.name)
    stored = (
        state.secret_versions[make_version_row_key(row.name, each)] for each in row.versions if read in (None, each)
    )
    # A secret that was deleted and created again reuses the numbers.
    return max((each.number for each in stored if not each.creation.is_after(deploy.creation)), default=None)


def resolve_secret_variables(
    state: State,
    open_secret: OpenSecret,
    namespace: str,
    settings: StackSettings,
    age: int = 0,
    *,
    read_by: StackDeploy | None = None,
) -> StackSettings:
    """Return `settings` with the values of the referenced secrets filled in. Raises `SecretUnavailable`.

    `age` is the number of versions to go back in each secret, limited to the versions that it has. With
    `read_by`, it counts from the version which that deploy read, if that version is still stored.
    """
    unreadable: dict[str, str] = {}

    def read(field: str, name: str) -> str:
        if (row := find_secret(state, namespace, name)) is None:
            unreadable[field] = f"there is no secret {name!r} in namespace {namespace!r}"
            return ""
        newest = (read_by and find_version_read_by(state, row, read_by)) or row.version
        versions = [each for each in reversed(row.versions) if each <= newest]
        try:
            text = open_secret(state, row.name, versions[min(age, len(versions) - 1)]).decode("utf-8-sig")
        except UnicodeDecodeError:
            text = None
        if text is None or "\0" in text:
            unreadable[field] = f"expected text in secret {name!r}"
            return ""
        return text

    shared: dict[str, str] = {}
    if settings.variables_secret is not None:
        try:
            shared = parse_env_variables(read("variables_secret", settings.variables_secret))
        except ComposeError, TooLarge:
            # The parser's message may quote the secret.
            unreadable["variables_secret"] = (
                f"expected lines such as NAME=value in secret {settings.variables_secret!r}"
            )
    # Strip trailing line breaks, as `$(cat file)` does, because `echo` and editors add one.
    named = {
        name: replace(each, value=read(f"secret_variables.{name}", each.secret).rstrip("\r\n"))
        for name, each in settings.variables.items()
        if each.secret
    }
    return replace(settings, variables=settings.variables | named, shared_variables=shared, unreadable=unreadable)

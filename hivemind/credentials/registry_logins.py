"""Look up image registry credentials, in secrets of type `registry` and in this node's credential helpers.

A helper is a `docker-credential-NAME` program, as used by Docker. The AWS, Google and Azure helpers issue tokens that
expire after minutes or hours.
"""

import subprocess
from collections.abc import Callable, Mapping

import msgspec
import trio
from msgspec import Struct

from consensus.model.secret import Secret, SecretUnavailable
from consensus.queries.stacks.previews import find_registry_credentials_stack
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime import oom_scores
from runtime.engine.errors import LoginUnavailable
from runtime.engine.registry_login import (
    RegistryLogin,
    default_username,
    find_longest_registry_prefix,
    normalize_registry_prefix,
)

HELPER_TIMEOUT_S = 10.0
_IDENTITY_TOKEN = "<token>"
"""The user name that a helper returns when the secret is an identity token."""

_HELPER_SERVER_NAMES = {"docker.io": "https://index.docker.io/v1/"}
"""The registries that helpers know by a name other than their host name."""


class _HelperCredentials(Struct, frozen=True, rename="pascal"):
    """The output of `docker-credential-NAME get`."""

    username: str
    secret: str


class RegistryCredentialResolver:
    """Finds the registry credentials for an image. Implements `runtime.engine.registry_login.RegistryLogins`.

    As in Kubernetes, a secret applies only to apps in its own namespace. Otherwise users could run another namespace's
    private images. A credential helper applies to all apps, but a secret takes precedence. A pull request preview can
    also use its stack's credentials, unless it comes from a fork.

    Args:
        state: returns this node's latest state.
        open_value: decrypts a version of a secret. Raises SecretUnavailable.
        helpers: maps a registry prefix (``ghcr.io`` or ``ghcr.io/team``) to the name of its helper.
    """

    def __init__(
        self,
        state: Callable[[], State],
        open_value: Callable[[State, str, int], bytes],
        helpers: Mapping[str, str],
    ) -> None:
        self._state = state
        self._open_value = open_value
        self._helpers = helpers

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        state = self._state()
        for home in filter(None, (namespace, find_registry_credentials_stack(state, namespace))):
            logins = map(state.secrets.__getitem__, state.find(secondary_indexes.REGISTRY_LOGINS, home))
            # If several secrets cover the same registry prefix, the newest wins.
            secrets = {
                normalize_registry_prefix(secret.host): secret
                for secret in sorted(logins, key=lambda secret: secret.updated_at_s)
                if secret.host is not None
            }
            if (place := find_longest_registry_prefix(image, secrets)) is not None:
                return self._read_secret_login(state, place, secrets[place])
        place = find_longest_registry_prefix(image, self._helpers)
        return None if place is None else await _run_credential_helper(place, self._helpers[place])

    def _read_secret_login(self, state: State, place: str, secret: Secret) -> RegistryLogin:
        try:
            password = self._open_value(state, secret.name, secret.version).decode().rstrip("\r\n")
        except (SecretUnavailable, UnicodeDecodeError) as error:
            reason = str(error) if isinstance(error, SecretUnavailable) else "its value is not text"
            raise LoginUnavailable(f"no credentials for {place}: secret {secret.name!r}: {reason}") from None
        username = secret.username or default_username(place)
        return RegistryLogin(place=place, username=username, password=password, source=f"secret {secret.name!r}")


async def _run_credential_helper(place: str, name: str) -> RegistryLogin:
    """Get the credentials for the registry prefix `place` from the helper `name`. Raises LoginUnavailable."""
    program = f"docker-credential-{name}"
    try:
        with trio.fail_after(HELPER_TIMEOUT_S):
            answer = await trio.run_process(
                oom_scores.unprotected([program, "get"]),
                stdin=_HELPER_SERVER_NAMES.get(place, place.partition("/")[0]).encode(),
                capture_stdout=True,
                stderr=subprocess.DEVNULL,
                check=False,
            )
    except FileNotFoundError:
        reason = "it is not installed on this node"
    except OSError as error:
        reason = str(error)
    except trio.TooSlowError:
        reason = f"no response within {HELPER_TIMEOUT_S:g} s"
    else:
        if answer.returncode != 0:
            # Helpers write their errors to stdout.
            reason = answer.stdout.decode(errors="replace").strip()[:200] or f"exit code {answer.returncode}"
        else:
            try:
                given = msgspec.json.decode(answer.stdout, type=_HelperCredentials)
            except msgspec.MsgspecError:
                reason = "its response is not readable"
            else:
                username = "" if given.username == _IDENTITY_TOKEN else given.username
                return RegistryLogin(place=place, username=username, password=given.secret, source=program)
    raise LoginUnavailable(f"no credentials for {place}: {program} failed: {reason}")

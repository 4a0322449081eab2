"""Storage of Helm chart repositories.

Each is stored as a secret in the namespace `default`, because it may include credentials.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from api.deploy_engine.settings.secret_rows import find_secret, plan_secret_write
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.helm.charts.model import ChartRepository
from api.formats.helm.storage_secrets import list_secrets
from api.http.errors import InvalidRequest
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import HELM_KIND
from consensus.store.state import State

_PREFIX = "helm-repository."


def find_repository_secret(state: State, name: str) -> Secret | None:
    secret = find_secret(state, DEFAULT, _PREFIX + name)
    return secret if secret is not None and secret.labels.get(HELM_KIND) == "repository" else None


def list_repository_names(state: State) -> Iterator[str]:
    for secret in list_secrets(state, "repository"):
        if secret.namespace == DEFAULT:
            yield strip_namespace(secret.name).removeprefix(_PREFIX)


def load_repositories(call: Call) -> list[ChartRepository]:
    """Return all repositories, including their credentials."""
    return [load_repository(call, name) for name in list_repository_names(call.state)]


def plan_repository_write(state: State, repository: ChartRepository) -> Operation:
    """Return the operation that adds or updates a repository."""
    content = {
        "value": msgspec.json.encode(repository).decode(),
        "labels": {HELM_KIND: "repository", "url": repository.url},
    }
    return plan_secret_write(
        find_repository_secret(state, repository.name), DEFAULT, _PREFIX + repository.name, content
    )


def load_repository(call: Call, name: str) -> ChartRepository:
    """Return a repository, including its credentials. Raises InvalidRequest if it does not exist."""
    secret = find_repository_secret(call.state, name)
    if secret is None:
        raise InvalidRequest(f"chart: there is no repository {name!r}; add it with `hivemind helm repo add {name} URL`")
    value = call.deps.secret_values.open(call.state, secret.name, secret.version)
    try:
        # Ignore the name in the stored value, which could impersonate another repository.
        return replace(msgspec.json.decode(value, type=ChartRepository), name=name)
    except msgspec.DecodeError:
        raise InvalidRequest(
            f"chart: secret {strip_namespace(secret.name)!r} is not a repository's: delete it, and add"
            " the repository again"
        ) from None

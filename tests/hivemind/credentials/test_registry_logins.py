"""Tests registry credentials from credential helpers, using scripts as fake helpers."""

from pathlib import Path

import pytest

from consensus.model.secret import Secret, SecretUnavailable
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.credentials.registry_logins import RegistryCredentialResolver
from runtime.engine.errors import LoginUnavailable
from tests.consensus.making import CLUSTER

IMAGE = "1234.dkr.ecr.eu-west-1.amazonaws.com/team/web:1"
HOST = IMAGE.partition("/")[0]


def _no_value(state: State, name: str, version: int) -> bytes:
    raise SecretUnavailable("it was sealed with another key")


@pytest.mark.parametrize(
    ("script", "result"),
    [
        ('read host; echo "{\\"ServerURL\\":\\"$host\\",\\"Username\\":\\"AWS\\",\\"Secret\\":\\"$host!\\"}"', "AWS"),
        (f'echo "{{\\"Username\\":\\"<token>\\",\\"Secret\\":\\"{HOST}!\\"}}"', ""),
        ("echo no credentials; exit 1", r"ecr-login failed: no credentials"),
        ("exit 3", "exit code 3"),
        ("echo hello", "its response is not readable"),
        (None, "it is not installed on this node"),
    ],
)
async def test_credentials_come_from_a_credential_helper(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str | None, result: str
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    if script is not None:
        program = tmp_path / "docker-credential-ecr-login"
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
    logins = RegistryCredentialResolver(State, _no_value, {HOST: "ecr-login"})
    assert await logins.login_for("nginx", "shop") is None
    if script is None or "Secret" not in script:
        with pytest.raises(LoginUnavailable, match=result):
            await logins.login_for(IMAGE, "shop")
        return
    login = await logins.login_for(IMAGE, "shop")
    assert login is not None
    assert (login.place, login.username, login.password) == (HOST, result, f"{HOST}!")


def _make_secret(namespace: str, name: str, host: str, username: str | None = None) -> Secret:
    return Secret(
        name=name,
        namespace=namespace,
        versions=[1, 2],
        created_at_s=0.0,
        created_by="ann",
        updated_at_s=0.0,
        updated_by="ann",
        type="registry",
        host=host,
        username=username,
    )


async def test_a_secret_applies_to_its_own_namespace() -> None:
    rows = [
        _make_secret("default", "hub", "https://index.docker.io/v1/", "ann"),
        _make_secret("shop", "shop/ghcr", "ghcr.io"),
        _make_secret("shop", "shop/team", "ghcr.io/team", "bob"),
        _make_secret("shop", "ecr", HOST),
    ]
    state = rebuild_indexes(State(cluster=CLUSTER, secrets=Map({row.name: row for row in rows})))
    logins = RegistryCredentialResolver(
        lambda: state, lambda _, name, version: f"{name}:{version}\n".encode(), {HOST: "none"}
    )

    async def found(image: str, namespace: str) -> tuple[str, str] | None:
        login = await logins.login_for(image, namespace)
        return None if login is None else (login.username, login.password)

    assert await found("nginx", "default") == ("ann", "hub:2")
    assert await found("nginx", "shop") is None
    assert await found("ghcr.io/team/web:1", "shop") == ("bob", "shop/team:2")
    assert await found("ghcr.io/other/web:1", "shop") == ("token", "shop/ghcr:2")
    assert await found("ghcr.io/other/web:1", "default") is None
    assert await found(IMAGE, "shop") == ("AWS", "ecr:2")
    damaged = RegistryCredentialResolver(lambda: state, _no_value, {})
    with pytest.raises(
        LoginUnavailable, match=r"no credentials for docker.io: secret 'hub': it was sealed with another key"
    ):
        await damaged.login_for("nginx", "default")

"""Tests generated deploy keys, and pipelines with SSH URLs."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_ssh_private_key

from consensus.log.feature_levels import DEPLOY_KEYS
from consensus.model.ssh import compute_fingerprint
from hivemind.client.answers import typed
from hivemind.client.models import PipelineDetail
from runtime.pipelines.deploy_keys import generate_key_pair

KEYGEN = "/security/secrets/keygen"
PIPELINE = {"name": "web", "repository_url": "git@git.example:ann/web.git", "repository_secret": "key"}


async def test_the_response_has_the_public_key_of_the_stored_deploy_key(world: Any, admin: Any) -> None:
    status, answer = await admin.send("POST", KEYGEN, {"name": "key"})
    assert status == 201
    assert (await admin.send("POST", KEYGEN, {"name": "key"}))[0] == 409, "a key in use is never replaced"
    (name,) = world.fsm.state.secrets
    stored = load_ssh_private_key(world.deps.secret_values.open(world.fsm.state, name, 1), None)
    assert answer["public_key"] == stored.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    assert "PRIVATE" not in str(answer)


async def test_a_pipeline_shows_its_host_key_and_can_be_written_back(admin: Any) -> None:
    host_key = generate_key_pair()[1]
    await admin.send("POST", KEYGEN, {"name": "key"})
    assert (await admin.send("POST", "/cicd/pipelines", {**PIPELINE, "build_config": {"host_key": host_key}}))[0] == 201
    shown = await admin.get("/cicd/pipelines/web")
    assert shown["host_key_fingerprints"] == [compute_fingerprint(host_key)]
    assert (await admin.send("PUT", "/cicd/pipelines/web", shown))[0] == 200
    del shown["host_key_fingerprints"]
    assert typed(shown, PipelineDetail).host_key_fingerprints == [], "older nodes answer without it"


@pytest.mark.parametrize("level", [DEPLOY_KEYS - 1])
async def test_ssh_urls_are_refused_until_all_nodes_are_upgraded(world: Any, admin: Any) -> None:
    await admin.send("POST", KEYGEN, {"name": "key"})
    assert (await admin.send("POST", "/cicd/pipelines", PIPELINE))[0] == 409
    assert not world.fsm.state.pipelines

"""Tests git push webhooks: which requests start a pipeline run, and with which commit."""

import base64
import hashlib
import hmac
import json
from typing import Any
from urllib.parse import urlencode

import pytest

from consensus import commands
from consensus.log.feature_levels import LEVEL
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import Commit, PipelineRunStatus
from consensus.model.pipeline_trigger import PipelineTriggers
from runtime.container_access import NodeUnreachable
from runtime.pipelines.poller import POLL_ONCE

FIRST, SECOND = "1" * 40, "2" * 40


def _payload(commit: str = FIRST, ref: str = "refs/heads/main", **more: Any) -> dict[str, Any]:
    about = {"id": commit, "message": "Fix sums\n\nLong text", "author": {"name": "Ann", "email": "ann@example.com"}}
    return {"ref": ref, "before": "0" * 40, "after": commit, "commits": [about], **more}


def _sign(secret: str, body: bytes) -> str:
    return hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()


async def _create_webhook(world: Any, admin: Any, **triggers: Any) -> tuple[str, str]:
    """The path and the secret of the webhook of a new pipeline."""
    spec = PipelineSpec(repository_url="https://example.com/web", trigger_config=PipelineTriggers(**triggers))
    row = Pipeline(name="web", spec=spec)
    await world.propose(commands.CreatePipeline(row))
    status, made = await admin.send("POST", "/cicd/pipelines/web/webhook")
    assert status == 201
    return made["path"], made["secret"]


async def _post(world: Any, path: str, body: bytes, **headers: str) -> tuple[int, dict[str, Any]]:
    sent = {"content-type": "application/json", **{name.replace("_", "-"): text for name, text in headers.items()}}
    answer = await world.app.test_client().post(path, data=body, headers=sent)
    return answer.status_code, await answer.get_json()


@pytest.mark.parametrize("server", ["github", "github form", "gitea", "forgejo", "gitlab"])
@pytest.mark.parametrize("level", [3, LEVEL])
async def test_a_push_starts_a_run_with_its_commit_once(world: Any, admin: Any, server: str) -> None:
    path, secret = await _create_webhook(world, admin)
    body = json.dumps(_payload()).encode()
    if server == "github form":
        body = urlencode({"payload": body.decode()}).encode()
    digest = _sign(secret, body)
    headers = {
        "github": {"x_hub_signature_256": f"sha256={digest}", "x_github_delivery": "a"},
        "github form": {
            "x_hub_signature_256": f"sha256={digest}",
            "x_github_delivery": "a",
            "content_type": "application/x-www-form-urlencoded",
        },
        "gitea": {"x_gitea_signature": digest, "x_gitea_delivery": "a"},
        "forgejo": {"x_forgejo_signature": digest, "x_gitea_signature": digest, "x_forgejo_delivery": "a"},
        "gitlab": {"x_gitlab_token": secret, "idempotency_key": "a"},
    }[server]
    headers = {name.replace("_", "-"): text for name, text in headers.items()}
    status, answer = await _post(world, path, body, **headers)
    assert status == 202, answer
    run = world.fsm.state.pipeline_runs[answer["data"]["run_id"]]
    assert run.commit == Commit(FIRST, "Fix sums", "Ann")
    status, again = await _post(world, path, body, **headers)
    assert (status, again["data"]["run_id"]) == (202, None)
    assert len(world.fsm.state.pipeline_runs) == 1


async def test_a_gitlab_signing_token_is_verified(world: Any, admin: Any) -> None:
    """As the example of the Standard Webhooks specification verifies it."""
    path, _ = await _create_webhook(world, admin)
    _, made = await admin.send("POST", "/cicd/pipelines/web/webhook")
    path, key = made["path"], base64.b64decode(made["signing_token"].removeprefix("whsec_"))
    body, now_s = json.dumps(_payload()).encode(), int(world.deps.now_s())

    def headers(sent_s: int, body: bytes) -> dict[str, str]:
        digest = hmac.new(key, f"msg_1.{sent_s}.".encode() + body, hashlib.sha256).digest()
        signature = f"v1,AAAA v1,{base64.b64encode(digest).decode()}"
        return {"webhook_id": "msg_1", "webhook_timestamp": str(sent_s), "webhook_signature": signature}

    assert (await _post(world, path, body, **headers(now_s, b"{}")))[0] == 401
    assert (await _post(world, path, body, **headers(now_s - 3600, body)))[0] == 401
    for begins in (True, False):
        status, answer = await _post(world, path, body, **headers(now_s, body))
        assert (status, answer["data"]["run_id"] is not None) == (202, begins)


async def test_a_newer_push_replaces_the_queued_run(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin)
    for commit in (FIRST, SECOND):
        assert (await _post(world, path, json.dumps(_payload(commit)).encode(), x_gitlab_token=secret))[0] == 202
    old, new = sorted(world.fsm.state.pipeline_runs.values(), key=lambda run: run.number)
    assert (old.status, old.message) == (PipelineRunStatus.CANCELED, f"a newer commit was pushed: {SECOND}")
    assert new.status is PipelineRunStatus.PENDING


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        ({"zen": "Keep it simple."}, 202),
        (_payload(ref="refs/heads/other"), 202),
        (_payload(ref="refs/tags/v1"), 202),
        (_payload("0" * 40), 202),
        (_payload("--upload-pack=id"), 400),
        ([], 400),
    ],
)
async def test_other_events_start_nothing(world: Any, admin: Any, payload: Any, expected: int) -> None:
    path, secret = await _create_webhook(world, admin)
    status, answer = await _post(world, path, json.dumps(payload).encode(), x_gitlab_token=secret)
    assert status == expected, answer
    assert not world.fsm.state.pipeline_runs


def _make_payload_with_changes(*paths: str, **more: Any) -> dict[str, Any]:
    commits = [{"id": FIRST, "added": [], "modified": [path], "removed": []} for path in paths]
    return {**_payload(before=SECOND), "commits": commits, **more}


@pytest.mark.parametrize(
    ("payload", "begins"),
    [
        (_make_payload_with_changes("docs/a.txt"), False),
        (_make_payload_with_changes("src/a.txt"), False),
        (_make_payload_with_changes("docs/a.txt", "src/a/b.c"), True),
        (_make_payload_with_changes("docs/a.txt", total_commits_count=21), True),
        (_make_payload_with_changes("docs/a.txt", forced=True), True),
        (_make_payload_with_changes("docs/a.txt", before="0" * 40), True),
        (_payload(), True),
    ],
)
async def test_a_push_that_is_known_to_change_only_other_paths_starts_nothing(
    world: Any, admin: Any, payload: Any, begins: bool
) -> None:
    path, secret = await _create_webhook(world, admin, paths=["src", "!**/*.txt"])
    status, answer = await _post(world, path, json.dumps(payload).encode(), x_gitlab_token=secret)
    assert (status, answer["data"]["run_id"] is not None) == (202, begins), answer


@pytest.mark.parametrize(
    ("more", "node", "looks", "begins"),
    [
        ({}, "n1", ["web"], False),
        ({}, "away", [], True),
        ({}, "", [], True),
        ({"forced": False}, "n1", [], False),
        ({"ref": "refs/heads/other"}, "n1", [], False),
    ],
)
async def test_a_node_compares_commits_unless_the_webhook_lists_all_of_them(
    world: Any, admin: Any, monkeypatch: pytest.MonkeyPatch, more: Any, node: str, looks: list[str], begins: bool
) -> None:
    """A force push looks like any other in the webhooks of Gitea, Forgejo and GitLab."""
    path, secret = await _create_webhook(world, admin, paths=["src"])
    await world.propose(commands.PushToPipeline(name="web", delivery="", commit=Commit(SECOND)))
    asked = []

    async def poll_once(node_id: str, name: str) -> None:
        if node_id == "away":
            raise NodeUnreachable("timeout")
        asked.append(name)

    world.deps.nodes.handlers[POLL_ONCE] = poll_once
    monkeypatch.setattr("api.routes.pipelines.choose_polling_node", lambda state, pipeline: node)
    _, answer = await _post(
        world, path, json.dumps(_make_payload_with_changes("README", **more)).encode(), x_gitlab_token=secret
    )
    assert (asked, answer["data"]["run_id"] is not None) == (looks, begins)


async def test_a_tag_pipeline_runs_only_for_matching_tags(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin, tags=["v*", "!*-rc*"])
    for ref in ("refs/heads/main", "refs/tags/other", "refs/tags/v2-rc1"):
        _, answer = await _post(world, path, json.dumps(_payload(ref=ref)).encode(), x_gitlab_token=secret)
        assert answer["data"] == {"run_id": None, "message": "Ignored: no new tag that matches v*, !*-rc*"}
    annotated = _payload(ref="refs/tags/v2", checkout_sha=SECOND)
    _, answer = await _post(world, path, json.dumps(annotated).encode(), x_gitlab_token=secret)
    _, run = await admin.send("GET", f"/cicd/pipelines/web/runs/{answer['data']['run_id']}")
    assert (run["tag"], run["commit_hash"], run["reason"]) == ("v2", SECOND, "push")


async def test_a_run_is_repeated_with_its_commit(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin)
    status, answer = await admin.send("POST", "/cicd/pipelines/web/trigger", {"tag": "a b"})
    assert (status, answer["message"]) == (400, "tag: expected the name of a tag, got 'a b'")
    _, pushed = await _post(world, path, json.dumps(_payload()).encode(), x_gitlab_token=secret)
    place = f"/cicd/pipelines/web/runs/{pushed['data']['run_id']}"
    status, answer = await admin.send("POST", f"{place}/rerun")
    assert (status, answer["code"]) == (409, "resource_conflict")
    assert (await admin.send("POST", f"{place}/cancel"))[0] == 200
    _, again = await admin.send("POST", f"{place}/rerun")
    _, run = await admin.send("GET", f"/cicd/pipelines/web/runs/{again['run_id']}")
    assert (run["commit_hash"], run["commit_message"], run["reason"]) == (FIRST, "Fix sums", "rerun")


async def test_only_the_current_secret_is_accepted(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin)
    body = json.dumps(_payload()).encode()
    wrong = [
        {},
        {"x_gitlab_token": ""},
        {"x_gitlab_token": "é"},
        {"x_hub_signature_256": "sha256=" + _sign("other", body)},
        {"x_hub_signature_256": "sha256=" + "0" * 64, "x_gitlab_token": secret},
    ]
    for headers in wrong:
        assert (await _post(world, path, body, **headers))[0] == 401, headers
    assert (await admin.send("POST", "/cicd/pipelines/web/webhook"))[0] == 201
    assert (await _post(world, path, body, x_gitlab_token=secret))[0] == 401, "the old one has ended"
    assert not world.fsm.state.pipeline_runs


async def test_every_tag_is_built_with_its_commit(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin, tags=["v*"])
    commit = {"id": FIRST, "message": "Release", "author": {"name": "Ann"}}
    for tag in ("v1", "v2"):
        # An annotated tag has an id of its own.
        payload = {**_payload(SECOND, f"refs/tags/{tag}"), "commits": [], "head_commit": commit}
        assert (await _post(world, path, json.dumps(payload).encode(), x_gitlab_token=secret))[0] == 202
    runs = sorted(world.fsm.state.pipeline_runs.values(), key=lambda run: run.number)
    assert [run.status for run in runs] == [PipelineRunStatus.PENDING] * 2
    assert [run.commit for run in runs] == [Commit(FIRST, "Release", "Ann", tag=tag) for tag in ("v1", "v2")]


@pytest.mark.slow
async def test_a_large_push_payload_is_accepted_up_to_the_size_limit(world: Any, admin: Any) -> None:
    path, secret = await _create_webhook(world, admin)
    body = json.dumps(_make_payload_with_changes(*(f"src/{number}{'a' * 200}" for number in range(30_000)))).encode()
    assert len(body) > world.deps.settings.body_limit_bytes
    assert (await _post(world, path, body, x_gitlab_token=secret))[0] == 202
    assert (await _post(world, f"{path}0", body, x_gitlab_token=secret))[0] == 401
    assert (await _post(world, path, b" " * 26_000_000, x_gitlab_token=secret))[0] == 413

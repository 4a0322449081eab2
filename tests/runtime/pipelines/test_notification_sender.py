"""Tests how the documented responses of git servers to a commit status are handled.

Sources: those of `poster`; VirtusLab/git-machete#1212 for moved projects; the answers of Gitea 1.25.
"""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import httpx2
import pytest

from consensus.model.commit_status import CommitStatus
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import Commit, PipelineRun, PipelineRunStatus
from runtime.pipelines.notification_requests import NotificationRequest, build_commit_status_request
from runtime.pipelines.notification_sender import NoticePoster, NotTaken

COMMIT = "1" * 40
KINDS = ("github", "gitea", "forgejo", "gitlab")
DATE = {"date": "Thu, 01 Jan 1970 01:00:00 GMT"}


class Server:
    """Stands in for UserUrlGuard, and answers all requests."""

    def __init__(self, answer: Callable[[httpx2.Request], httpx2.Response]) -> None:
        self._answer = answer
        self.requests: list[httpx2.Request] = []

    @asynccontextmanager
    async def client(self, *, timeout_s: float, ca_file: str | None) -> AsyncIterator[httpx2.AsyncClient]:
        def handle(request: httpx2.Request) -> httpx2.Response:
            self.requests.append(request)
            return self._answer(request)

        async with httpx2.AsyncClient(transport=httpx2.MockTransport(handle), trust_env=False) as client:
            yield client

    async def post(self, notice: NotificationRequest) -> NotTaken | None:
        urls: Any = self
        try:
            await NoticePoster(urls).post(notice)
        except NotTaken as error:
            return error
        return None


def _make_status_request(kind: Any, tag: str = "") -> NotificationRequest:
    pipeline = Pipeline(name="web", spec=PipelineSpec(repository_url="https://git.test/ann/web", branch="release"))
    commit = Commit(COMMIT, tag=tag)
    run = PipelineRun(
        id="r", pipeline="web", number=1, created_at_s=1.0, status=PipelineRunStatus.RUNNING, commit=commit
    )
    return build_commit_status_request(pipeline, run, COMMIT, CommitStatus(type=kind), "t0ken")


@pytest.mark.parametrize("kind", KINDS)
async def test_only_temporary_http_statuses_are_retried(kind: str) -> None:
    found = {
        code: await Server(lambda _, code=code: httpx2.Response(code)).post(_make_status_request(kind))
        for code in range(300, 600)
    }
    assert None not in found.values()
    expected = {408, 425, 429, *range(500, 600), *[409] * (kind == "gitlab")}
    assert {code for code, error in found.items() if error and error.temporary} == expected


@pytest.mark.parametrize(
    ("code", "headers", "text", "pause_s"),
    [
        (403, {"retry-after": "90"}, "You have exceeded a secondary rate limit", 90),
        (403, {"x-ratelimit-remaining": "7"}, "You have exceeded a secondary rate limit", 60),
        (403, {**DATE, "x-ratelimit-remaining": "0", "x-ratelimit-reset": "5400"}, "API rate limit exceeded", 1801),
        (429, {**DATE, "x-ratelimit-remaining": "0", "x-ratelimit-reset": "9" * 400}, "", 60),
        (429, {"retry-after": "999999"}, "", 3600),
        (403, {**DATE, "x-ratelimit-remaining": "7", "x-ratelimit-reset": "5400"}, "Resource not accessible", 0),
    ],
)
async def test_github_rate_limits_are_recognized(code: int, headers: dict[str, str], text: str, pause_s: float) -> None:
    error = await Server(lambda _: httpx2.Response(code, headers=headers, json={"message": text})).post(
        _make_status_request("github")
    )
    assert error is not None
    assert (error.temporary, error.retry_after_s) == (pause_s > 0, pause_s)


@pytest.mark.parametrize("code", [301, 302, 307, 308])
@pytest.mark.parametrize("location", ["/new", "https://GIT.test:443/new"])
async def test_a_status_follows_a_renamed_repository(code: int, location: str) -> None:
    moved = httpx2.Response(code, headers={"location": location})
    server = Server(lambda request: httpx2.Response(201) if request.url.path == "/new" else moved)
    assert await server.post(_make_status_request("gitea")) is None
    first, second = server.requests
    assert (second.method, second.content, second.headers["authorization"]) == ("POST", first.content, "token t0ken")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "location",
    [
        "https://other.test/",
        "//sub.git.test/",
        "http://git.test/",
        "https://git.test:8443/",
        "https://git.test@o.test/",
    ],
)
async def test_a_token_follows_no_redirect_to_another_server(kind: str, location: str) -> None:
    server = Server(lambda _: httpx2.Response(307, headers={"location": location}))
    error = await server.post(_make_status_request(kind))
    assert "the token is only sent to the original server" in str(error)
    assert len(server.requests) == 1


async def test_redirects_to_a_non_api_url_fail() -> None:
    moved, page = httpx2.Response(302, headers={"location": "/login"}), httpx2.Response(200, html="Sign in")
    assert "more than 5 times" in str(await Server(lambda _: moved).post(_make_status_request("gitea")))
    server = Server(lambda request: page if request.url.path == "/login" else moved)
    assert "a web page" in str(await server.post(_make_status_request("gitea")))
    assert (
        str(await server.post(NotificationRequest("webhook_url", "https://git.test/hook", {}, b"{}"))) == "status 302"
    )


async def test_a_moved_project_of_gitlab_is_found_by_its_id() -> None:
    answers = {
        ("GET", b"/api/v4/projects/ann%2Fweb"): httpx2.Response(301, headers={"location": "/api/v4/projects/7"}),
        ("GET", b"/api/v4/projects/7"): httpx2.Response(200, json={"id": 7}),
        ("POST", f"/api/v4/projects/7/statuses/{COMMIT}".encode()): httpx2.Response(201, json={}),
    }
    moved = httpx2.Response(405, json={"message": "Non GET methods are not allowed for moved projects"})
    server = Server(lambda request: answers.get((request.method, request.url.raw_path), moved))
    assert await server.post(_make_status_request("gitlab")) is None
    assert server.requests[-1].content == server.requests[0].content


async def test_a_duplicate_status_at_gitlab_is_not_an_error() -> None:
    again = httpx2.Response(400, json={"message": "Cannot transition status via :run from :running (Reason(s): …)"})
    assert await Server(lambda _: again).post(_make_status_request("gitlab")) is None


def test_gitlab_receives_the_branch_or_the_tag() -> None:
    assert [json.loads(_make_status_request("gitlab", tag).body)["ref"] for tag in ("", "v1")] == ["release", "v1"]

"""Tests the Python client against mock servers, under trio, under asyncio and synchronously."""

import inspect
import json
import re
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, closing
from itertools import islice
from typing import Any

import anyio
import httpx2
import pytest

from api.catalog import all_routes
from hivemind.client import (
    ApiError,
    Basic,
    Client,
    ClientError,
    ServerUnreachable,
    SyncClient,
    Token,
    UnexpectedAnswer,
)

A, B = "http://a:4483", "http://b:4483"
Answer = httpx2.Response | Exception | Callable[[], httpx2.Response]
"""A response can be given once."""
Handler = Callable[[httpx2.Request], httpx2.Response]


class Servers:
    """Answers each request with what comes next, and keeps what was asked."""

    def __init__(self, *answers: Answer) -> None:
        self.asked: list[httpx2.Request] = []
        self._answers = list(answers)

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        self.asked.append(request)
        answer = self._answers.pop(0) if self._answers else success_response()
        if callable(answer):
            answer = answer()
        if isinstance(answer, Exception):
            raise answer
        return answer

    @property
    def hosts(self) -> list[str]:
        return [request.url.host for request in self.asked]


def success_response(data: Any = None) -> httpx2.Response:
    headers = {"X-Hivemind-Index": "7", "X-Hivemind-Leader": "n1", "ETag": '"x"'}
    return httpx2.Response(200, json={"success": True, "data": data}, headers=headers)


def error_response(status: int, code: str = "unavailable", **headers: str) -> httpx2.Response:
    error = {"code": code, "message": "no"}
    return httpx2.Response(status, json={"success": False, "error": error}, headers=headers)


@pytest.fixture(params=["trio", "asyncio", "waiting"])
def run_with_client(request: pytest.FixtureRequest) -> Callable[..., Any]:
    """`run(servers, work)`: what `work(client)` returns; the client that waits is given the same work."""

    def run(servers: Handler, work: Callable[[Any], Any], **settings: Any) -> Any:
        transport = httpx2.MockTransport(servers)
        if request.param == "waiting":
            with SyncClient(A, B, transport=transport, **settings) as client:
                return work(client)

        async def main() -> Any:
            async with Client(A, B, transport=transport, **settings) as client:
                found = work(client)
                return await found if isinstance(found, Awaitable) else found

        return anyio.run(main, backend=request.param)

    return run


def test_a_response_has_data_index_leader_and_etag(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(success_response({"a": 1}))
    answer = run_with_client(
        servers, lambda client: client.request("GET", "/apps", params={"limit": 3, "x": None, "deep": True})
    )
    assert (answer.data, answer.index, answer.leader, answer.etag) == ({"a": 1}, 7, "n1", '"x"')
    assert str(servers.asked[0].url) == f"{A}/api/apps?limit=3&deep=true"
    assert "Idempotency-Key" not in servers.asked[0].headers


def test_settings_of_a_newer_server_survive_a_change(run_with_client: Callable[..., Any]) -> None:
    """The spec has the replicas that scaling left, and all that this client does not know."""
    spec = {"name": "web", "image": "web:1", "mesh": {"mode": "strict"}}
    servers = Servers(
        success_response({"revisions": [{"number": 7, "spec": spec}]}),
        success_response({"name": "web", "replicas": 0}),
        success_response({"name": "web", "deployment_id": "d", "message": ""}),
    )

    def work(client: Any) -> Any:
        if isinstance(client, SyncClient):
            return client.update_app({**client.app_spec("web"), "image": "web:2"})

        async def change() -> Any:
            return await client.update_app({**await client.app_spec("web"), "image": "web:2"})

        return change()

    run_with_client(servers, work)
    assert json.loads(servers.asked[-1].content) == {**spec, "image": "web:2", "replicas": 0}


def test_an_error_response_raises_api_error(run_with_client: Callable[..., Any]) -> None:
    with pytest.raises(ApiError) as refused:
        run_with_client(
            Servers(error_response(409, "resource_conflict")), lambda client: client.deploy({"name": "web"})
        )
    assert (refused.value.status, refused.value.code, refused.value.message) == (409, "resource_conflict", "no")


@pytest.mark.parametrize(("status", "text"), [(500, "<html>"), (200, "[1]"), (400, '{"error": "so"}')])
def test_a_non_hivemind_response_raises_api_error(run_with_client: Callable[..., Any], status: int, text: str) -> None:
    with pytest.raises(ApiError):
        run_with_client(Servers(httpx2.Response(status, text=text)), lambda client: client.get("/apps"))


def test_a_response_from_another_version_is_handled(run_with_client: Callable[..., Any]) -> None:
    with pytest.raises(UnexpectedAnswer, match="replicas"):
        run_with_client(Servers(success_response({"name": "web"})), lambda client: client.scale("web", 1))


@pytest.mark.parametrize(
    "failure",
    [
        httpx2.ConnectError("refused"),
        httpx2.ReadError("cut"),
        httpx2.RemoteProtocolError("gone"),
        lambda: error_response(503),
        lambda: error_response(504),
    ],
    ids=["refused", "cut", "gone", "503", "504"],
)
def test_a_write_fails_over_with_the_same_idempotency_key(run_with_client: Callable[..., Any], failure: Any) -> None:
    """A retry at another node does not act twice: it is the same key (issue: Idempotency-Key)."""
    servers = Servers(failure, success_response({"message": "done"}))
    assert run_with_client(servers, lambda client: client.restart("web")).message == "done"
    assert servers.hosts == ["a", "b"]
    keys = {request.headers["Idempotency-Key"] for request in servers.asked}
    assert len(keys) == 1
    assert len({request.content for request in servers.asked}) == 1


def test_two_writes_have_different_idempotency_keys(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(success_response({"message": ""}))
    for _ in range(2):
        run_with_client(servers, lambda client: client.request("POST", "/restart", body={}))
    assert len({request.headers["Idempotency-Key"] for request in servers.asked}) == 2


def test_rejected_requests_are_not_retried(run_with_client: Callable[..., Any]) -> None:
    for status in (400, 401, 403, 404, 409, 500):
        servers = Servers(error_response(status))
        with pytest.raises(ApiError):
            run_with_client(servers, lambda client: client.restart("web"))
        assert len(servers.asked) == 1


def test_the_client_stays_with_the_server_that_responds(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(httpx2.ConnectError("refused"))

    def twice(client: Any) -> Any:
        if isinstance(client, SyncClient):
            return [client.get("/x"), client.get("/x")]

        async def each() -> Any:
            return [await client.get("/x"), await client.get("/x")]

        return each()

    run_with_client(servers, twice)
    assert servers.hosts == ["a", "b", "b"]


def test_an_error_is_raised_when_no_server_is_reachable(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(*[httpx2.ConnectError("refused")] * 9)
    with pytest.raises(ServerUnreachable, match="refused"):
        run_with_client(servers, lambda client: client.get("/apps"))
    assert servers.hosts == ["a", "b"]


def test_an_unreachable_server_error_gives_the_reason(run_with_client: Callable[..., Any]) -> None:
    verification = httpx2.ConnectError("")
    verification.__cause__ = ssl.SSLError("certificate verify failed")
    for error, reason in (
        (verification, "certificate verify failed"),
        (httpx2.ConnectError(""), "ConnectError"),
        (httpx2.ConnectTimeout(""), "timed out while connecting"),
        (httpx2.ReadTimeout("cancelled due to deadline"), "timed out waiting for a response"),
        (httpx2.RemoteProtocolError("Server disconnected."), r"disconnected\. Does it use TLS\?"),
    ):
        with pytest.raises(ServerUnreachable, match=reason):
            run_with_client(Servers(*[error] * 99), lambda client: client.get("/apps"), retry_for_s=0.1)


def test_credentials_set_the_authorization_header(run_with_client: Callable[..., Any]) -> None:
    for credentials, header in ((Token("t"), "Bearer t"), (Basic("u", "p"), "Basic dTpw")):
        servers = Servers()
        run_with_client(servers, lambda client: client.get("/apps"), credentials=credentials)
        assert servers.asked[0].headers["Authorization"] == header


def test_names_in_paths_are_quoted(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(success_response({"message": ""}))
    run_with_client(servers, lambda client: client.delete_app("a/../b?c"))
    assert servers.asked[0].url.raw_path == b"/api/apps/a%2F..%2Fb%3Fc"


@pytest.mark.parametrize(
    ("path", "params", "target"),
    [
        ("/nodes/n1?force=true", {}, b"/api/nodes/n1?force=true"),
        ("/events?limit=2", {"types": "a b&c"}, b"/api/events?limit=2&types=a%20b%26c"),
        ("/events?", {"limit": 2}, b"/api/events?limit=2"),
        ("/events?limit=2", {"limit": 3}, b"/api/events?limit=2&limit=3"),
        ("/apps/a#b?x=1", {}, b"/api/apps/a%23b?x=1"),
    ],
)
def test_a_query_string_in_the_path_is_preserved(
    run_with_client: Callable[..., Any], path: str, params: Any, target: bytes
) -> None:
    """A delete lost its ``?force=true``. What is given twice is the API's to refuse."""
    servers = Servers()
    run_with_client(servers, lambda client: client.delete(path, **params))
    assert servers.asked[0].url.raw_path == target


# -- streams


def _event_stream_response(*events: tuple[str, str, dict[str, Any]]) -> httpx2.Response:
    text = "".join(f"event: {name}\nid: {place}\ndata: {json.dumps(data)}\n\n" for place, name, data in events)
    return httpx2.Response(200, text="id: e.1.0\n\n" + text, headers={"Content-Type": "text/event-stream"})


def _read_first_events(number: int, **wanted: Any) -> Callable[[Any], Any]:
    def work(client: Any) -> Any:
        stream = client.events(**wanted)
        if isinstance(client, SyncClient):
            with closing(stream):
                return list(islice(stream, number))

        async def collect() -> Any:
            found = []
            async with aclosing(stream):
                async for event in stream:
                    found.append(event)
                    if len(found) == number:
                        return found
            return found

        return collect()

    return work


@pytest.mark.slow
def test_events_resume_at_the_next_server_where_they_stopped(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(
        _event_stream_response(("e.5.0", "container.created", {"id": "c1"})),
        httpx2.ConnectError("refused"),
        error_response(503),
        _event_stream_response(("e.6.0", "node.left", {"id": "n"})),
    )
    found = run_with_client(
        servers, _read_first_events(2, types=["container_created", "node_left"], resources=["app/web"])
    )
    assert [(event.id, event.type) for event in found] == [("e.5.0", "container_created"), ("e.6.0", "node_left")]
    assert [request.url.params.get("since") for request in servers.asked] == [None, "e.5.0", "e.5.0", "e.5.0"]
    assert servers.asked[0].url.params["types"] == "container_created,node_left"
    assert servers.hosts == ["a", "b", "a", "b"]


def test_the_resume_position_is_known_before_the_first_event(run_with_client: Callable[..., Any]) -> None:
    servers = Servers(_event_stream_response(), _event_stream_response(("e.2.0", "node.left", {})))
    run_with_client(servers, _read_first_events(1))
    assert servers.asked[1].url.params["since"] == "e.1.0"


_FRAMES = b"\1\0\0\0\0\0\0\4one\n\1\0\0\0\0\0\0\0\2\0\0\0\0\0\0\x08two\n3\xff\xff\n"


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (
            ("application/vnd.docker.multiplexed-stream", _FRAMES),
            [("stdout", b"one\n"), ("stderr", b"two\n3\xff\xff\n")],
        ),
        (("text/plain; charset=utf-8", b"one\ntwo\n"), [("stdout", b"one\ntwo\n")]),
        (("application/json", b'{"success":true,"data":{"logs":"one\\n","truncated":false}}'), [("stdout", b"one\n")]),
    ],
)
def test_output_is_split_by_stream_unless_the_node_does_not_separate_streams(
    run_with_client: Callable[..., Any], answer: tuple[str, bytes], expected: list[tuple[str, bytes]]
) -> None:
    """Nodes of before answer text to who follows a log, and else JSON."""
    servers = Servers(httpx2.Response(200, content=answer[1], headers={"Content-Type": answer[0]}))

    def work(client: Any) -> Any:
        if isinstance(client, SyncClient):
            with client.output("/containers/a/logs") as output:
                return list(output)

        async def read() -> Any:
            async with client.output("/containers/a/logs") as output:
                return [piece async for piece in output]

        return read()

    assert run_with_client(servers, work) == expected


def test_a_log_is_read_line_by_line(run_with_client: Callable[..., Any]) -> None:
    headers = {"Content-Type": "application/vnd.docker.multiplexed-stream"}
    servers = Servers(httpx2.Response(200, content=_FRAMES, headers=headers))

    def work(client: Any) -> Any:
        if isinstance(client, SyncClient):
            with client.follow_logs("a") as lines:
                return list(lines)

        async def read() -> Any:
            async with client.follow_logs("a") as lines:
                return [line async for line in lines]

        return read()

    assert run_with_client(servers, work) == ["one", "two", "3\ufffd\ufffd"]


def test_a_rejected_stream_raises_api_error(run_with_client: Callable[..., Any]) -> None:
    with pytest.raises(ClientError) as refused:
        run_with_client(Servers(error_response(401, "authentication_failed")), _read_first_events(1))
    assert isinstance(refused.value, ApiError)


# -- all endpoints

WITHOUT_METHOD = {"DELETE /volumes/{volume_name}", "POST /cicd/webhooks/{hook_id}"}
"""Another method does the same."""
FOR_PROMETHEUS = {"GET /metrics/targets", "GET /containers/{container_id}/metrics"}
TO_COME = ("/graphql", "/openapi.json", "/docs")
"""Being made, or not for programs."""

GENERAL = ("get", "post", "put", "delete", "request", "text", "lines", "output")
"""For any path."""
PROBES = ("is_reachable",)
"""They count an error response as a success, and their operations have other methods."""


def _list_client_methods() -> Iterator[tuple[str, inspect.Signature]]:
    for name, function in inspect.getmembers(SyncClient, inspect.isfunction):
        if not name.startswith("_") and name not in (*GENERAL, *PROBES):
            yield name, inspect.signature(function)


def _get_requested_operation(name: str, signature: inspect.Signature) -> str:
    """The operation that a method asks for, with its arguments' names as the path's variables."""
    servers = Servers(error_response(418))
    arguments: list[Any] = [
        {"name": "var-name"} if re.search("Mapping|Sequence|Spec", str(parameter.annotation)) else f"var-{each}"
        for each, parameter in list(signature.parameters.items())[1:]
        if parameter.default is parameter.empty and parameter.kind is parameter.POSITIONAL_OR_KEYWORD
    ]
    with SyncClient(A, transport=httpx2.MockTransport(servers)) as client, pytest.raises(ApiError):
        _complete(getattr(client, name)(*arguments))
    return f"{servers.asked[0].method} {servers.asked[0].url.path.removeprefix('/api')}"


def _complete(answer: Any) -> None:
    """Streams ask when they are begun."""
    if inspect.isgenerator(answer):
        next(answer)
    else:
        answer.__enter__()


@pytest.mark.slow
def test_every_operation_of_the_api_has_a_method() -> None:
    asked = {
        re.sub(r"var-\w+", "{}", _get_requested_operation(name, signature))
        for name, signature in _list_client_methods()
    }
    routes = {route.name for route in all_routes() if not route.path.startswith(TO_COME)}
    names = {re.sub(r"\{\w+\}", "{}", name) for name in routes - WITHOUT_METHOD - FOR_PROMETHEUS}
    assert not names - asked, "hivemind/client/_async/methods.py needs a method (then run scripts/sync_client.py)"

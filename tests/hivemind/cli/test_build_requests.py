"""Tests how the CLI sends build options, and which secret variables a standalone Dockerfile gets."""

import json
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from hivemind.client.errors import ApiError
from hivemind.deploying import project_files
from hivemind.deploying.build_context import read_build_context
from hivemind.deploying.builds import list_builds
from hivemind.deploying.errors import DeployError
from hivemind.deploying.events import ignore_event
from hivemind.deploying.image_build import run_build
from hivemind.deploying.stack_inputs import StackVariablesResponse


class Node:
    """Records where the options of each build arrive."""

    namespace = "shop"

    def __init__(self, *, is_old: bool) -> None:
        self.is_old = is_old
        self.received: list[tuple[str, Any]] = []

    def build_image(self, image: str, body: AsyncIterator[bytes], *, options: Any) -> Any:
        return self.exchange("/images/build", body, options=options)

    @asynccontextmanager
    async def exchange(self, path: str, body: AsyncIterator[bytes], **query: Any) -> AsyncIterator[Any]:
        if self.is_old and "options_in_body" in query:
            raise ApiError(400, "invalid_request", "unknown parameter 'options_in_body'")
        sent = b"".join([piece async for piece in body])
        in_url = "options" in query
        self.received.append(("url", query["options"]) if in_url else ("body", json.loads(sent.partition(b"\n")[0])))

        async def answer() -> AsyncIterator[bytes]:
            yield b'{"digest": "sha256:1"}\n'

        yield answer()


async def send_build_request(folder: Path, node: Any, size: int) -> None:
    await run_build(
        read_build_context(folder, inline="FROM scratch"), ["web"], {"args": {"A": "x" * size}}, ignore_event, node
    )


@pytest.mark.parametrize(
    ("size", "is_old", "place"), [(10, False, "url"), (100_000, False, "body"), (40_000, True, "url")]
)
async def test_long_options_are_in_the_body_if_the_node_supports_it(
    tmp_path: Path, size: int, is_old: bool, place: str
) -> None:
    node = Node(is_old=is_old)
    await send_build_request(tmp_path, node, size)
    assert [(where, len(options["args"]["A"])) for where, options in node.received] == [(place, size)]


async def test_options_that_an_older_node_cannot_receive_are_refused(tmp_path: Path) -> None:
    with pytest.raises(DeployError, match="upgrade the cluster, or shorten them"):
        await send_build_request(tmp_path, Node(is_old=True), 100_000)


def test_a_dockerfile_without_an_ignore_file_warns_about_sending_git_secrets(tmp_path: Path, monkeypatch: Any) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch\nARG OF_GIT\nARG SETTING\nEXPOSE 80\n")
    inputs = StackVariablesResponse({name: f"$(HIVEMIND_SECRET_{name})" for name in ("OF_GIT", "SETTING")})
    monkeypatch.setattr(project_files, "fetch_stack_variables", lambda *_: inputs)
    monkeypatch.chdir(tmp_path)
    events: list[Any] = []
    connection: Any = object()
    project, _ = project_files.read_project(
        "shop", [], [], [], connection, report=events.append, secret_values={"OF_GIT": "value"}
    )
    with ExitStack() as clones:
        (build,) = list_builds(project, clones, ignore_event)
    assert (build.options["args"], build.always) == ({"OF_GIT": "value"}, False)
    assert "secret variable OF_GIT stays in the image's history" in str(events)
    assert "SETTING is secret, so the build does not get it" in str(events)

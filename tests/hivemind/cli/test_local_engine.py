"""Tests the CLI's client for the local container engine: errors, and image tags during a push."""

import json
import socketserver
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

from hivemind.cli.commands.images.local_engine import LocalDockerClient
from runtime.engine.docker_api.connection import NEWEST_API
from runtime.engine.errors import EngineError, EngineUnavailable, ImageNotFound, ImagePullFailed
from runtime.engine.registry_login import RegistryLogin

LOGIN = RegistryLogin(place="127.0.0.1:1", username="a", password="b", source="")
NAME = "127.0.0.1:1/default/web:1"


class Engine(BaseHTTPRequestHandler):
    """Has the image `web:1`, and one without a name. As in Docker and Podman, an image goes with its last name."""

    images: set[str]
    names: dict[str, str]
    pushed: bytes = b""
    newest_api, expected_prefix = "1.41", "/v1.41"

    def answer(self) -> None:
        if self.path == "/_ping":
            self.send(200, b"OK")
            return
        if not self.path.startswith(f"{self.expected_prefix}/images/"):
            self.reply(400, {"message": f"unexpected API version in {self.path}"})
            return
        url = urlsplit(self.path.removeprefix(self.expected_prefix))
        name, _, action = url.path.removeprefix("/images/").rpartition("/")
        if self.command == "DELETE":
            image = self.names.pop(url.path.removeprefix("/images/"))
            if image not in self.names.values():
                self.images.remove(image)
            self.reply(200, [{"Untagged": image}])
            return
        image = self.names.get(name, name)
        if image not in self.images:
            self.reply(404, {"message": f"No such image: {name}"})
        elif action == "json":
            self.reply(200, {"Id": image, "RepoTags": [each for each, named in self.names.items() if named == image]})
        elif action == "tag":
            query = dict(parse_qsl(url.query))
            if query["repo"] == "sha256":
                self.reply(400, {"message": "refusing to create an ambiguous tag"})
                return
            self.names[f"{query['repo']}:{query['tag']}"] = image
            self.reply(201, None)
        else:
            self.send(200, self.pushed)

    do_GET = do_POST = do_DELETE = answer

    def reply(self, status: int, value: object) -> None:
        self.send(status, b"" if value is None else json.dumps(value).encode())

    def send(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Api-Version", self.newest_api)
        self.end_headers()
        self.wfile.write(body)

    def address_string(self) -> str:
        return "user"

    def log_message(self, *_: object) -> None:
        return


@pytest.fixture
def engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalDockerClient]:
    monkeypatch.setattr(Engine, "images", {"sha256:1", "sha256:2"}, raising=False)
    monkeypatch.setattr(Engine, "names", {"web:1": "sha256:1"}, raising=False)
    with socketserver.ThreadingUnixStreamServer(str(tmp_path / "docker.sock"), Engine) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield LocalDockerClient(f"unix://{tmp_path}/docker.sock")
        server.shutdown()


def test_an_image_has_a_temporary_tag_while_it_is_pushed(
    engine: LocalDockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = ({"status": "Pushed", "id": "a1"}, {"status": "Preparing"}, {"aux": {"Digest": "sha256:2"}})
    monkeypatch.setattr(Engine, "pushed", b"\r\n".join(json.dumps(line).encode() for line in lines))
    shown: list[str] = []
    with engine.temporary_tag(NAME, engine.fetch_image_id("web:1"), lasting="web:2"):
        assert engine.fetch_image_id(NAME) == "sha256:1"
        assert engine.push(NAME, LOGIN, shown.append) == "sha256:2"
    assert shown == ["a1: Pushed"]
    assert Engine.names == {"web:1": "sha256:1"}


@pytest.mark.parametrize(
    ("lasting", "kept"),
    [
        pytest.param("web:2", "web:2", id="free"),
        pytest.param("web:1", NAME, id="another image's"),
        pytest.param("sha256:2", NAME, id="refused"),
    ],
)
def test_an_untagged_image_survives_its_push(engine: LocalDockerClient, lasting: str, kept: str) -> None:
    """Also an interrupted one. ``docker build -q .`` makes such images."""
    with pytest.raises(KeyboardInterrupt), engine.temporary_tag(NAME, "sha256:2", lasting=lasting):
        raise KeyboardInterrupt
    assert Engine.names == {"web:1": "sha256:1", kept: "sha256:2"}


def test_errors_contain_the_engines_message(engine: LocalDockerClient, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ImageNotFound, match="No such image: other:1"):
        engine.fetch_image_id("other:1")
    with pytest.raises(ImagePullFailed, match="cannot store other:1: No such image"):
        engine.push("other:1", LOGIN, print)
    monkeypatch.setattr(Engine, "pushed", b'{"status": "Preparing"}\n{"error": "denied: the disk is full"}\n')
    with pytest.raises(ImagePullFailed, match="cannot store web:1: denied: the disk is full"):
        engine.push("web:1", LOGIN, print)


@pytest.mark.parametrize(
    "failure",
    [
        {"errorDetail": {"message": "denied"}},
        {"errorDetail": {"message": "denied"}, "error": "denied"},
        {"errorDetail": {"code": 403}, "error": "denied"},
    ],
)
def test_a_failed_push_is_detected_in_every_format(
    engine: LocalDockerClient, monkeypatch: pytest.MonkeyPatch, failure: dict[str, object]
) -> None:
    monkeypatch.setattr(Engine, "pushed", json.dumps(failure).encode())
    with pytest.raises(ImagePullFailed, match=r"cannot store web:1: denied$"):
        engine.push("web:1", LOGIN, print)


@pytest.mark.parametrize(("newest", "prefix"), [("1.9", "/v1.9"), ("1.99", "/v{}.{}".format(*NEWEST_API)), ("", "")])
def test_the_api_version_is_negotiated(
    engine: LocalDockerClient, monkeypatch: pytest.MonkeyPatch, newest: str, prefix: str
) -> None:
    monkeypatch.setattr(Engine, "newest_api", newest)
    monkeypatch.setattr(Engine, "expected_prefix", prefix)
    assert engine.fetch_image_id("web:1") == "sha256:1"


def test_an_unreachable_engine_is_reported(tmp_path: Path) -> None:
    with pytest.raises(EngineUnavailable, match=r"none\.sock: No such file"):
        LocalDockerClient(f"unix://{tmp_path}/none.sock").fetch_image_id("web:1")
    with pytest.raises(EngineError, match="expected a Docker host such as"):
        LocalDockerClient("ssh://host")

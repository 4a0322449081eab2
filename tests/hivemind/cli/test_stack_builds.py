"""Tests the image builds of `hivemind stack`."""

import hashlib
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from api.formats.compose.loader.loading import load
from consensus.model.cluster_image import CONTEXT_LABEL, tagged
from hivemind.deploying import builds
from hivemind.deploying.errors import DeployError, InvalidInput
from hivemind.progress.events import print_event
from tests.support.git_server import GitServer, needs_lfs


def test_a_plan_shows_no_digest_for_an_image_that_is_not_built(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("services: {web: {build: {dockerfile_inline: FROM scratch}}}")
    project = load([tmp_path / "compose.yaml"], name="shop")
    with ExitStack() as clones:
        image = builds.replace_builds_with_images(project, builds.list_builds(project, clones, print_event)).document[
            "services"
        ]["web"]["image"]
    fields = [{"field": "image", "old": "shop-web", "new": image}, {"field": "user", "old": "1", "new": None}]
    builds.label_unbuilt_images_in_plan({"objects": [{"fields": fields}, {}]})
    assert [field["new"] for field in fields] == ["shop-web (to be built)", None]


class Builder:
    """Builds the images of a project in `folder` as a deploy does, for a cluster that only remembers them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.held: dict[str, dict[str, str]] = {}
        self.files: dict[str, dict[str, bytes]] = {}
        self.dockerfiles: dict[str, str] = {}
        self.count = 0

    def record(self, context: Any, images: list[str], options: Any, report: Any, **_: Any) -> str:
        self.count += 1
        digest = hashlib.sha256(str(self.count).encode()).hexdigest()
        for name in map(tagged, images):
            self.held[name] = {"name": name, "digest": digest, "made_from": options["labels"][CONTEXT_LABEL]}
        self.files[images[0]] = {name: path.read_bytes() for name, path in context.list_files() if path.is_file()}
        self.dockerfiles[images[0]] = context.read_dockerfile()
        return digest

    def deploy(self, services: Any, *, only: list[str] | None = None, again: bool = False, **args: str) -> list[str]:
        """Return the services that were built, in their order."""
        (self.folder / "compose.yaml").write_text(json.dumps({"services": services}))
        session: Any = SimpleNamespace(run=lambda work: work())
        with ExitStack() as clones:
            found = builds.list_builds(
                load([self.folder / "compose.yaml"], name="shop"), clones, print_event, only, args
            )
            pending = list(builds.find_outdated_builds(session, found, again=again))
            builds.build_images(session, pending, print_event)
        return [build.service for build in pending]


@pytest.fixture
def builder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Builder:
    made = Builder(tmp_path)
    (tmp_path / "empty").mkdir()
    monkeypatch.setattr(builds, "fetch_all_rows", lambda *_: list(made.held.values()))
    monkeypatch.setattr(builds, "run_build", made.record)
    return made


@pytest.fixture
def git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[GitServer]:
    with GitServer(tmp_path, login="ann:secret") as server:
        (tmp_path / "gitconfig").write_text(
            "[credential]\nhelper = \"!printf 'username=ann\\\\npassword=secret\\\\n' #\"\n[core]\nautocrlf = true\n"
        )
        monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
        monkeypatch.setenv("GIT_SSL_CAINFO", str(server.certificate))
        monkeypatch.setenv("GIT_TERMINAL_PROMPT", "0")
        yield server


def make_inline_build(dockerfile: str, **keys: Any) -> dict[str, Any]:
    return {"build": {"context": "empty", "dockerfile_inline": dockerfile.replace("$", "$$"), **keys}}


@pytest.mark.parametrize(
    "app",
    [
        make_inline_build("FROM shop-base"),
        make_inline_build("FROM docker.io/library/shop-base:latest AS a\nFROM a"),
        make_inline_build("FROM base:stable"),
        make_inline_build("ARG B=other\nFROM ${B}", args={"B": "shop-base"}),
        make_inline_build("FROM scratch\nCOPY --from=shop-base /a /a"),
        make_inline_build("FROM shop-base\nRUN python <<END\nfrom os import path\nEND"),
        make_inline_build("FROM x AS a\nRUN --mount=from=shop-base,target=/a true\nFROM y\nCOPY --from=0 /a /a"),
        make_inline_build("FROM parent", additional_contexts={"parent": "service:base"}),
        make_inline_build("FROM parent", additional_contexts=["parent=docker-image://shop-base"]),
    ],
)
def test_images_are_rebuilt_when_their_base_changes(builder: Builder, app: Any) -> None:
    def describe(release: int) -> dict[str, Any]:
        return {
            "base": make_inline_build(f"FROM x:{release}", tags=["base:stable"]),
            "app": app,
            "top": make_inline_build("FROM shop-app"),
        }

    for release, order in enumerate(permutations(describe(0))):
        services = {**{name: describe(release)[name] for name in order}, "other": make_inline_build("FROM x")}
        assert builder.deploy(services) == ["base", "app", "top", *(["other"] if release == 0 else [])]
        assert builder.deploy(services) == []
    assert builder.deploy(services, only=["base"], again=True) == ["base"]
    assert builder.deploy(services) == ["app", "top"], "the same files may give another image"
    assert builder.deploy(describe(9), only=["app"]) == ["base", "app"]


def test_a_new_commit_rebuilds_only_the_images_that_use_the_commit(builder: Builder) -> None:
    stages = "FROM x AS worker\nFROM worker AS web\nARG COMMIT"
    services = {
        "plain": make_inline_build("FROM x"),
        "pinned": make_inline_build("ARG COMMIT=abc\nFROM x\nARG COMMIT"),
        "own": make_inline_build("FROM x\nARG COMMIT", args={"COMMIT": "abc"}),
        "worker": make_inline_build(stages, target="worker"),
        "web": make_inline_build(stages, target="web"),
        "based": make_inline_build("ARG COMMIT\nFROM x:${COMMIT}"),
    }
    assert builder.deploy(services, COMMIT="1") == list(services)
    assert builder.deploy(services, COMMIT="1") == []
    assert builder.deploy(services, COMMIT="2") == ["web", "based"]


def test_identical_builds_run_once(builder: Builder) -> None:
    services = {
        "web": make_inline_build("FROM x"),
        "other": make_inline_build("FROM x", args=["A=1"]),
        "worker": make_inline_build("FROM x"),
    }
    assert (builder.deploy(services), builder.count) == (list(services), 2)
    assert builder.deploy(services) == []


def test_builds_run_in_dependency_order(builder: Builder) -> None:
    first, between = make_inline_build("FROM x"), {"image": "x", "depends_on": ["b"]}
    assert builder.deploy({"a": {**first, "depends_on": ["c"]}, "b": first, "c": between}) == ["b", "a"]
    assert builder.deploy({"d": {**first, "depends_on": ["e"]}, "e": make_inline_build("FROM shop-d")}) == ["d", "e"]
    stages = "FROM x AS f\nFROM shop-f AS g\nFROM shop-g AS h"
    assert builder.deploy({name: make_inline_build(stages, target=name) for name in "hgf"}) == ["f", "g", "h"]
    own_name = {"web": {**make_inline_build("FROM nginx"), "image": "nginx"}}
    assert (builder.deploy(own_name), builder.deploy(own_name)) == (["web"], [])
    with pytest.raises(InvalidInput, match="build on each other: i on shop-j:latest, j on shop-i:latest"):
        builder.deploy({"i": make_inline_build("FROM shop-j"), "j": make_inline_build("FROM shop-i")})


def test_named_contexts_replace_only_images(builder: Builder) -> None:
    text = (
        "ARG A=base\nFROM --platform=linux/amd64 \\\n {0} AS a\r\nfrom {1}\nCOPY --from={0} /base /base\n"
        "RUN --mount=type=bind,from={0},target=/base python <<END\nfrom base import a\nEND\nCOPY --from=a /a /a\n"
    )
    builder.deploy(
        {"app": make_inline_build(text.format("base", "$A"), additional_contexts={"base": "docker-image://b:1"})}
    )
    assert builder.dockerfiles["shop-app"] == text.format("b:1", "b:1")
    for value, reason in (("../missing", "there is no directory"), ("service:none", "there is no service 'none'")):
        with pytest.raises(InvalidInput, match=f"services.app.build.additional_contexts.base: {reason}"):
            builder.deploy({"app": make_inline_build("FROM base", additional_contexts={"base": value})})


@pytest.mark.soak
def test_a_repository_is_built_when_its_commit_changes(builder: Builder, git: GitServer) -> None:
    old = git.push("One", {"Dockerfile": "FROM x", "api/Dockerfile": "FROM shop-web", "api/release": "1\n"})
    git.tag("v1")
    services = {"api": {"build": f"{git.url}#main:api"}, "web": {"build": git.url}}
    assert (builder.deploy(services), builder.deploy(services)) == (["web", "api"], [])
    assert set(builder.files["shop-web"]) == {"Dockerfile", "api/Dockerfile", "api/release"}
    git.push("Two", {"api/release": "2\n"})
    assert builder.deploy(services) == ["web", "api"]
    assert builder.files["shop-api"]["release"] == b"2\n"
    for ending in ("#v1:api", f"#{old}:/api/", f"#{old[:8]}:api", "?tag=v1&subdir=api"):
        builder.deploy({"api": {"build": git.url + ending}}, again=True)
        assert builder.files["shop-api"]["release"] == b"1\n", ending
    with pytest.raises(DeployError, match="no valid credentials") as failure:
        builder.deploy({"api": {"build": git.url.replace("//", "//ann:wrong@")}})
    assert "wrong" not in str(failure.value)


@pytest.mark.slow
def test_nothing_outside_of_a_clone_is_read(builder: Builder, git: GitServer, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM x")
    git.push("One", {"Dockerfile": "FROM x", "ignores/Dockerfile": "FROM x"})
    git.add_link("out", tmp_path)
    git.add_link("Linked", tmp_path / "Dockerfile")
    git.add_link("ignores/.dockerignore", tmp_path / "Dockerfile")
    git.push("Links", {})
    for build in (
        *({"context": f"{git.url}#:{folder}"} for folder in ("..", "out", "ignores")),
        *({"context": git.url, "dockerfile": name} for name in ("Linked", "../x", str(tmp_path / "Dockerfile"))),
    ):
        with pytest.raises(InvalidInput, match="leads out of the repository"):
            builder.deploy({"web": {"build": build}})
    for context in (f"file://{tmp_path}", f"{git.url}#--upload-pack=true", f"{git.url}?a=b", f"{git.url}.tar.gz"):
        with pytest.raises(InvalidInput, match=r"services\.web\.build\.context: expected"):
            builder.deploy({"web": {"build": context}})


@needs_lfs
@pytest.mark.soak
def test_submodules_and_lfs_work_over_https_and_ssh(
    builder: Builder, git: GitServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with GitServer(tmp_path) as theme:
        git.add_submodule("theme", f"../{theme.url.rpartition('/')[2]}", theme.push("Theme", {"style.css": "red"}))
        git.track_in_lfs("*.png")
        git.push("Site", {"Dockerfile": "FROM x", "logo.png": "picture"})
        # Stands for ssh and its server: it runs the command here.
        ssh = tmp_path / "bin" / "fake-ssh"
        ssh.parent.mkdir()
        ssh.write_text(f'#!/bin/sh\ncd {tmp_path} && [ "$1" = git@127.0.0.1 ] && exec sh -c "$2"\n')
        login = ssh.with_name("git-lfs-authenticate")
        login.write_text(f"#!/bin/sh\necho '{json.dumps({'href': f'{theme.url}/info/lfs'})}'\n")
        ssh.chmod(0o755)
        login.chmod(0o755)
        monkeypatch.setenv("PATH", f"{ssh.parent}:{os.environ['PATH']}")
        monkeypatch.setenv("GIT_SSH_COMMAND", ssh.name)
        monkeypatch.setenv("GIT_SSH_VARIANT", "simple")
        for url in (git.url, git.url.replace("//", "//ann:secret@"), f"git@127.0.0.1:{git.url.rpartition('/')[2]}"):
            builder.deploy({"web": {"build": url}}, again=True)
            assert {"theme/style.css": b"red", "logo.png": b"picture"}.items() <= builder.files.pop("shop-web").items()
    git.add_submodule("theme", "../missing.git", "1" * 40)
    git.push("Lost", {})
    with pytest.raises(DeployError, match=r"submodule 'theme': .*add \?submodules=false to the URL"):
        builder.deploy({"web": {"build": git.url}})
    assert builder.deploy({"web": {"build": f"{git.url}?submodules=false#main"}}) == ["web"]

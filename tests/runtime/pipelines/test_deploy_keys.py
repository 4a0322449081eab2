"""Tests deploy keys and repositories over SSH. The soak tests use a real ssh and a real Gitea."""

import subprocess
from ipaddress import ip_network
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.commit_status import CommitStatus
from consensus.model.pipeline import Pipeline, PipelineBuild, PipelineSpec
from consensus.model.ssh import PinnedHostKey, compute_fingerprint, parse_host_keys
from consensus.outcomes import Refusal
from runtime.pipelines.checkout import Repository
from runtime.pipelines.deploy_keys import generate_key_pair
from runtime.pipelines.deps import StepFailed, open_pipeline_repository
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.ssrf_protection import UserUrlGuard
from tests.consensus.making import Feed
from tests.support.git_server import GitServer, needs_lfs
from tests.support.gitea import Gitea

URL = "git@git.example:ann/web.git"
HOST_KEY, OTHER_HOST_KEY = (generate_key_pair()[1] for _ in range(2))


class Node:
    """A node with the pipeline `web`, whose repository_secret has the value `secret`."""

    def __init__(self, folder: Path, url: str, secret: bytes = b"") -> None:
        self.feed, self.secret, self.urls = Feed(), secret, UserUrlGuard([ip_network("127.0.0.0/8")])
        self.folders = (folder / f"checkout-{number}" for number in count())
        self.feed.accepted(c.CreatePipeline(Pipeline(name="web", spec=PipelineSpec(repository_url=url))))

    @property
    def pipeline(self) -> Pipeline:
        return self.feed.state.pipelines["web"]

    def update(self, **changes: Any) -> None:
        self.feed.accepted(c.UpdatePipeline("web", replace(self.pipeline.spec, **changes)))

    def open_repository(self) -> Repository:
        async def report(command: Any) -> None:
            if isinstance(outcome := self.feed(command), Refusal):
                raise StepFailed(outcome.message)

        tools = SimpleNamespace(secret=lambda *_: self.secret, urls=self.urls, report=report)
        pipeline = replace(self.pipeline, spec=replace(self.pipeline.spec, repository_secret="key"))
        return open_pipeline_repository(pipeline, cast(Any, tools))

    async def check_out(self, repository: Repository | None = None) -> Path:
        async def ignore(line: str) -> None:
            pass

        (folder := next(self.folders)).mkdir()
        await (repository or self.open_repository()).check_out("main", None, folder, ignore)
        return folder


def list_problems(url: str = URL, **settings: Any) -> list[str]:
    spec = PipelineSpec(**{"repository_url": url, "repository_secret": "key", **settings})
    return [field for field, _ in spec.problems()]


def test_repository_url_forms_are_parsed() -> None:
    for url in (URL, "ssh://git@git.example:2222/a/b", "ssh://git@[2001:db8::1]/~ann/b", "git@10.0.0.1:/srv/a.git"):
        assert list_problems(url) == [], url
    for url in (
        *("ssh://git.example/a", "ssh://git:secret@git.example/a", "ssh://git@git.example:0/a", "git@git.example:"),
        *("ssh://git@git.example:65536/a", "ssh://git@-o/a", "-o@git.example:a", "git@git.example:-a", "git@a..b:c"),
        *("git@git.example:a b", "git@git.example:a\n", "git@git.example:a;b", "ssh://git@git.example%2f/a"),
    ):
        assert list_problems(url) == ["repository_url"], url


def test_an_ssh_address_needs_a_key_and_statuses_need_a_token() -> None:
    assert list_problems(repository_secret=None) == ["repository_secret"]
    assert list_problems(status_config=CommitStatus(type="gitea")) == ["status_config.secret"]
    status = CommitStatus(type="gitea", secret="token")
    assert list_problems(status_config=status) == []
    for url in (URL, "ssh://git@git.example:2222/ann/web.git"):
        assert status.url(url, "abc") == "https://git.example/api/v1/repos/ann/web/statuses/abc"
    assert (
        replace(status, type="github")
        .url("git@github.com:a/b.git", "c")
        .startswith("https://api.github.com/repos/a/b/")
    )


def test_host_keys_are_accepted_in_common_formats() -> None:
    scanned = f"# git.example:22 SSH-2.0\n[git.example]:2222 {HOST_KEY}\r\n\n{OTHER_HOST_KEY} root@git\n"
    assert parse_host_keys(scanned) == [HOST_KEY, OTHER_HOST_KEY]
    assert list_problems(build_config=PipelineBuild(host_key=scanned)) == []
    for text in ("# none", "SHA256:abc", "ssh-ed25519 AAAA", f"@revoked * {HOST_KEY}", f"{HOST_KEY}\nmore"):
        assert list_problems(build_config=PipelineBuild(host_key=text)) == ["build_config.host_key"], text


def test_the_first_host_key_is_pinned_until_the_server_changes(tmp_path: Path) -> None:
    node = Node(tmp_path, URL)

    def pin(key: str, server: str = "git.example:22") -> object:
        return node.feed(c.PinHostKey("web", PinnedHostKey(server, key)))

    assert not isinstance(pin(HOST_KEY), Refusal)
    assert not isinstance(pin(HOST_KEY), Refusal), "another node saw the same"
    assert isinstance(pin(OTHER_HOST_KEY), Refusal)
    node.update(branch="other", repository_url="ssh://git@GIT.example/ann/renamed")
    assert node.pipeline.host_keys == [HOST_KEY]
    node.update(build_config=PipelineBuild(host_key=OTHER_HOST_KEY))
    assert node.pipeline.host_keys == [OTHER_HOST_KEY]
    node.update(build_config=PipelineBuild(), repository_url="git@new.example:ann/web")
    assert node.pipeline.host_keys == []
    assert isinstance(pin(HOST_KEY), Refusal), "a late report about the former server"
    assert not isinstance(pin(OTHER_HOST_KEY, "new.example:22"), Refusal)
    assert node.pipeline.host_keys == [OTHER_HOST_KEY]


async def test_keys_and_tokens_are_not_mixed_up(tmp_path: Path) -> None:
    with GitServer(tmp_path) as git:
        with pytest.raises(CheckoutFailed, match="expected an access token, got an SSH key"):
            await Node(tmp_path, git.url, generate_key_pair()[0]).check_out()
        assert git.logins == []
    with pytest.raises(CheckoutFailed, match="expected a private SSH key"):
        Node(tmp_path, URL, HOST_KEY.encode()).open_repository()


@pytest.mark.soak
async def test_a_deploy_key_works_with_gitea(gitea: Gitea, tmp_path: Path) -> None:
    remote, (private, public) = gitea.create_repository("web"), generate_key_pair()
    old = remote.push("One", {"a": "1"})
    node = Node(tmp_path, remote.ssh_url, private.replace(b"\n", b"\r\n").strip())
    with pytest.raises(CheckoutFailed, match="add it to the repository's deploy keys") as refused:
        await node.check_out()
    assert str(refused.value).endswith(public)
    remote.add_deploy_key(public)
    late = node.open_repository()
    assert (await node.check_out() / "a").read_text() == "1"
    assert node.pipeline.host_keys == [gitea.host_key]

    new = remote.push("Two", {"b": "2"})
    assert (await node.open_repository().newest(node.pipeline.spec, tmp_path)).hash == new
    (tmp_path / "changes").mkdir()
    assert await late.changed_paths(old, new, tmp_path / "changes") == ["b"]

    node.update(build_config=PipelineBuild(host_key=HOST_KEY))
    with pytest.raises(CheckoutFailed, match="pipeline update web -n default --host-key") as changed:
        await node.check_out()
    assert f"{compute_fingerprint(gitea.host_key)} as its host key, expected {compute_fingerprint(HOST_KEY)}" in str(
        changed.value
    )
    node.update(build_config=PipelineBuild(host_key=f"{HOST_KEY}\n{gitea.host_key}"))
    assert (await node.check_out() / "b").read_text() == "2"

    node.update(repository_url=gitea.create_repository("other").ssh_url)
    with pytest.raises(CheckoutFailed, match="not authorized"):
        await node.check_out()
    node.urls = UserUrlGuard()
    with pytest.raises(CheckoutFailed, match="URLs may not lead to the node itself"):
        await node.check_out()


@pytest.mark.soak
async def test_keys_from_ssh_keygen_are_accepted(gitea: Gitea, tmp_path: Path) -> None:
    remote = gitea.create_repository("keys")
    remote.push("One", {"a": "1"})
    for name, options in {
        "pem": ["-t", "ecdsa", "-m", "PEM", "-N", ""],
        "locked": ["-t", "ed25519", "-N", "passphrase"],
    }.items():
        subprocess.run(["ssh-keygen", "-q", "-C", name, "-f", tmp_path / name, *options], check=True)  # noqa: ASYNC221
        remote.add_deploy_key((tmp_path / f"{name}.pub").read_text().strip())
    node = Node(tmp_path, remote.ssh_url, (tmp_path / "pem").read_bytes())
    assert (await node.check_out() / "a").read_text() == "1"
    node.secret = (tmp_path / "locked").read_bytes()
    with pytest.raises(CheckoutFailed, match="without a passphrase"):
        await node.check_out()


@needs_lfs
@pytest.mark.soak
async def test_submodules_and_lfs_work_over_ssh(gitea: Gitea, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GIT_SSL_CAINFO", str(gitea.ca))
    site, theme = gitea.create_repository("site"), gitea.create_repository("theme")
    icons = gitea.create_repository("icons", private=False)
    for name, url, remote in (("theme", "../theme.git", theme), ("icons", icons.url, icons)):
        commit = remote.push(name, {"name": name})
        (site.work / name).mkdir()
        site.git("config", "--file", ".gitmodules", f"submodule.{name}.path", name)
        site.git("config", "--file", ".gitmodules", f"submodule.{name}.url", url)
        site.git("update-index", "--add", "--cacheinfo", f"160000,{commit},{name}")
    site.git("lfs", "install", "--local")
    site.git("lfs", "track", "*.png")
    site.push("Site", {"logo.png": "picture"})
    private, public = generate_key_pair()
    site.add_deploy_key(public)
    theme.add_deploy_key(public)
    folder = await Node(tmp_path, site.ssh_url, private).check_out()
    assert [(folder / name).read_text() for name in ("theme/name", "icons/name", "logo.png")] == [
        "theme",
        "icons",
        "picture",
    ]

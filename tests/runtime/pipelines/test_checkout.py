"""Tests checkouts from a git repository served over HTTPS on loopback."""

import base64
from ipaddress import ip_network
from pathlib import Path

import pytest

from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_trigger import PipelineTriggers
from runtime.pipelines.checkout import CheckoutOptions, Repository, _make_auth_headers
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.ssrf_protection import UserUrlGuard
from tests.support.git_server import GitServer


def _make_repository(url: str, login: str = "") -> Repository:
    return Repository(url, login, UserUrlGuard([ip_network("127.0.0.0/8")]))


async def _ignore(line: str) -> None:
    pass


def _make_folder(folder: Path) -> Path:
    folder.mkdir()
    return folder


@pytest.mark.slow
async def test_the_newest_or_a_given_commit_is_checked_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        old, new = git.push("One\n\nText", {"a": "1"}), git.push("Two", {"a": "2"})
        newest = await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "new"), _ignore)
        assert newest == Commit(new, "Two", "Ann")
        known = await _make_repository(git.url).check_out(
            "main", Commit(old, "", ""), _make_folder(tmp_path / "old"), _ignore
        )
        assert known == Commit(old, "One", "Ann")
        assert (tmp_path / "old" / "a").read_text() == "1"
        git.push("Three", {".gitconfig": "[user"})
        dotfiles = await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "dotfiles"), _ignore)
        assert dotfiles.message == "Three", "the settings in a repository do not count"
        lines = list[str]()

        async def show(line: str) -> None:
            lines.append(line)

        without = CheckoutOptions(submodules=False, lfs=False)
        git.add_submodule("theme", "../missing.git", old)
        git.push("Four", {".gitattributes": "*.bin filter=lfs diff=lfs merge=lfs -text\n"})
        await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "modules"), show, without)
        git.push("Five", {"a.bin": "version https://git-lfs.github.com/spec/v1\n"})
        await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "lfs"), show, without)
        assert ["submodules" in line or "LFS" in line for line in lines].count(True) == 3, lines
        with pytest.raises(CheckoutFailed, match="has no branch other"):
            await _make_repository(git.url).check_out("other", None, _make_folder(tmp_path / "other"), _ignore)


@pytest.mark.slow
async def test_the_highest_tag_and_changed_files_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        old = git.push("One", {"a": "1", "b/c": "1"})
        for name in ("v9", "v10-rc1", "v10", "other", "v11-rc1"):
            git.tag(name)
        new = git.push("Two", {"b/c": "2", "é": "1"})
        spec = PipelineSpec(repository_url=git.url, trigger_config=PipelineTriggers(tags=["v*", "!*-rc*"]))
        found = await _make_repository(git.url).newest(spec, tmp_path)
        assert found == Commit(old, tag="v10"), "an annotated tag has a hash of its own"
        assert await _make_repository(git.url).check_out(
            "main", found, _make_folder(tmp_path / "tag"), _ignore
        ) == Commit(old, "One", "Ann", "v10")
        by_name = await _make_repository(git.url).check_out(
            "main", Commit(tag="other"), _make_folder(tmp_path / "name"), _ignore
        )
        assert (by_name.hash, by_name.tag) == (old, "other")
        assert (await _make_repository(git.url).newest(PipelineSpec(repository_url=git.url), tmp_path)).hash == new
        assert await _make_repository(git.url).changed_paths(old, new, _make_folder(tmp_path / "changes")) == [
            "b/c",
            "é",
        ]
        assert await _make_repository(git.url).changed_paths("1" * 40, new, _make_folder(tmp_path / "unknown")) is None
        with pytest.raises(CheckoutFailed, match="no tag that matches w"):
            await _make_repository(git.url).newest(
                PipelineSpec(repository_url=git.url, trigger_config=PipelineTriggers(tags=["w"])), tmp_path
            )


@pytest.mark.slow
async def test_missing_and_rejected_credentials_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path, login="ann:secret") as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        git.push("One", {"a": "1"})
        with pytest.raises(CheckoutFailed, match="requires credentials: set repository_secret"):
            await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "none"), _ignore)
        with pytest.raises(CheckoutFailed, match="rejects the credentials in repository_secret"):
            await _make_repository(git.url, "ann:wrong").check_out(
                "main", None, _make_folder(tmp_path / "wrong"), _ignore
            )
        found = await _make_repository(git.url, "ann:secret").check_out(
            "main", None, _make_folder(tmp_path / "right"), _ignore
        )
        assert found.message == "One"


@pytest.mark.parametrize("url", ["file:///", "ext::true", "http://127.0.0.1:1/a", "ssh://127.0.0.1:1/a"])
async def test_other_protocols_are_refused(tmp_path: Path, url: str) -> None:
    with pytest.raises(CheckoutFailed, match="not allowed"):
        await _make_repository(url).check_out("main", None, _make_folder(tmp_path / "a"), _ignore)


@pytest.mark.slow
async def test_a_moved_repository_is_handled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path, login="ann:secret") as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        monkeypatch.setenv("SSL_CERT_FILE", str(git.certificate))
        new = git.push("One", {"a": "1"})
        old = f"{git.url.rpartition('/')[0]}{git.MOVED}/{git.url.rpartition('/')[2]}"
        assert (
            await _make_repository(old, "ann:secret").newest(PipelineSpec(repository_url=old), tmp_path)
        ).hash == new
        with GitServer(tmp_path) as other:
            git.moved_to = other.url.rpartition("/")[0]
            with pytest.raises(CheckoutFailed, match="the credentials are only sent to the server in the URL"):
                await _make_repository(old, "ann:secret").newest(PipelineSpec(repository_url=old), tmp_path)
        assert other.logins == [None], "another port is another server"


async def test_user_repositories_may_not_be_on_the_node_itself(tmp_path: Path) -> None:
    for host in ("127.0.0.1", "localhost"):
        with pytest.raises(CheckoutFailed, match="URLs may not lead to the node itself"):
            await Repository(f"https://{host}:1/a", "", UserUrlGuard()).check_out("main", None, tmp_path, _ignore)


@pytest.mark.slow
async def test_a_sha256_repository_is_supported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path, hashes="sha256") as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        old, new = git.push("One", {"a": "1"}), git.push("Two", {"b": "2"})
        assert (
            await _make_repository(git.url).check_out("main", None, _make_folder(tmp_path / "new"), _ignore)
        ).hash == new
        assert (
            await _make_repository(git.url).check_out("main", Commit(old), _make_folder(tmp_path / "old"), _ignore)
        ).hash == old
        assert await _make_repository(git.url).changed_paths(old, new, _make_folder(tmp_path / "changes")) == ["b"]
        with pytest.raises(CheckoutFailed, match="no branch master: name its branch with --branch"):
            await _make_repository(git.url).check_out("master", None, _make_folder(tmp_path / "none"), _ignore)


@pytest.mark.parametrize(("host", "user"), [("bitbucket.org", "x-token-auth"), ("github.com", "x-access-token")])
def test_a_bare_token_gets_the_username_that_its_server_expects(host: str, user: str) -> None:
    header = _make_auth_headers("token", f"https://{host}/ann/web")["Authorization"]
    assert base64.b64decode(header.removeprefix("Basic ")).decode() == f"{user}:token"

"""Tests submodule and Git LFS checkouts against git, and the checks of URLs that a repository names."""

import os
import subprocess
from ipaddress import ip_network
from pathlib import Path

import pytest

from runtime.pipelines import git_urls
from runtime.pipelines.checkout import CheckoutOptions, ExtraFailed, Repository
from runtime.ssrf_protection import UserUrlGuard
from tests.support.git_server import GitServer, needs_lfs


@pytest.fixture(autouse=True)
def trust_server_certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GIT_SSL_CAINFO", str(tmp_path / GitServer.CERTIFICATE))


async def check_out(git: GitServer, parent: Path, login: str = "", *, personal: bool = False, **extras: bool) -> Path:
    async def ignore(line: str) -> None:
        pass

    folder = parent / f"checkout-{len(os.listdir(parent))}"
    folder.mkdir()
    repository = Repository(git.url, login, UserUrlGuard([ip_network("127.0.0.1/32")]), personal=personal)
    await repository.check_out("main", None, folder, ignore, CheckoutOptions(**extras))
    return folder


def read_tree(folder: Path) -> dict[str, bytes]:
    files = (path for path in folder.rglob("*") if path.is_file() and ".git" not in path.parts)
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


@needs_lfs
@pytest.mark.soak
async def test_a_checkout_has_the_files_of_a_recursive_clone(tmp_path: Path) -> None:
    with GitServer(tmp_path) as site, GitServer(tmp_path) as theme, GitServer(tmp_path) as icons:
        icons.track_in_lfs("*.png")
        theme.add_submodule("icons", icons.url, icons.push("Icons", {"ok.png": "tick"}))
        pinned = theme.push("Old", {"style.css": "old"})
        theme.push("New", {"style.css": "new"})
        site.add_submodule("themes/my theme", f"../{theme.url.rpartition('/')[2]}", pinned)
        site.add_submodule("private", "../missing.git", pinned, update="none")
        site.track_in_lfs("*.png")
        site.push("Site", {"logo.png": "picture" * 1000, "img/sämé.png": "picture" * 1000, "empty.png": ""})
        found = await check_out(site, tmp_path)
        home = {**os.environ, "GIT_CONFIG_GLOBAL": str(tmp_path / "gitconfig"), "GIT_CONFIG_NOSYSTEM": "1"}
        for command in (["lfs", "install", "--skip-repo"], ["clone", "-q", "--recurse-submodules", site.url, "clone"]):
            subprocess.run(["git", *command], cwd=tmp_path, env=home, check=True, capture_output=True)  # noqa: ASYNC221
    files = read_tree(found)
    assert files == read_tree(tmp_path / "clone")
    assert (files["themes/my theme/style.css"], files["themes/my theme/icons/ok.png"]) == (b"old", b"tick")
    assert list(found.rglob(".git")) == [found / ".git"]


@needs_lfs
async def test_credentials_go_only_to_the_repositorys_server(tmp_path: Path) -> None:
    with GitServer(tmp_path, login="ann:secret") as site, GitServer(tmp_path) as other:
        commit = other.push("Theme", {"a": "1"})
        name = other.url.rpartition("/")[2]
        site.add_submodule("relative", f"../{name}", commit)
        site.add_submodule("ssh", f"git@127.0.0.1:{name}", commit)
        site.add_submodule("foreign", other.url, commit)
        site.track_in_lfs("*.png")
        site.push("Site", {"logo.png": "picture"})
        expected = {"relative/a": b"1", "ssh/a": b"1", "foreign/a": b"1", "logo.png": b"picture"}
        assert expected.items() <= read_tree(await check_out(site, tmp_path, "ann:secret")).items()
        site.lfs_url = other.lfs_url
        assert (await check_out(site, tmp_path, "ann:secret", submodules=False) / "logo.png").read_text() == "picture"
        site.push("Elsewhere", {".lfsconfig": f"[lfs]\nurl = {other.url}/info/lfs\n"})
        assert (await check_out(site, tmp_path, "ann:secret", submodules=False) / "logo.png").read_text() == "picture"
        assert set(other.logins) == {None}
        with GitServer(tmp_path, login="ann:secret") as private:
            site.add_submodule("foreign", private.url, commit)
            site.push("Private", {})
            with pytest.raises(ExtraFailed, match="submodule 'foreign': it is missing or private"):
                await check_out(site, tmp_path, "ann:secret", lfs=False)


@pytest.mark.slow
@needs_lfs
@pytest.mark.parametrize("personal", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_repository_urls_pass_the_ssrf_checks(tmp_path: Path, personal: bool) -> None:
    (tmp_path / "inner").mkdir()
    with GitServer(tmp_path) as site, GitServer(tmp_path / "inner", address="127.0.0.2") as inner:
        commit = inner.push("Secret", {"a": "1"})
        local = tmp_path / "inner" / inner.url.rpartition("/")[2]
        refused = {
            inner.url: "may not lead to the node itself",
            f"file://{local}": "expected a URL that begins with https://",
            str(local): "expected a URL that begins with https://",
            "ext::true": "expected a URL that begins with https://",
            "ssh://@-oProxyCommand/a": "do not begin with a dash",
        }
        if not personal:
            refused[site.url.replace("https", "http")] = "expected a URL that begins with https://"
        site.track_in_lfs("*.png")
        for url, reason in refused.items():
            site.add_submodule("theme", url, commit)
            site.push(url, {"logo.png": "picture", ".lfsconfig": f"[lfs]\nurl = {url}\n"})
            for extra, other in (("submodules", "lfs"), ("lfs", "submodules")):
                with pytest.raises(ExtraFailed, match=reason) as failure:
                    await check_out(site, tmp_path, personal=personal, **{other: False})
                assert failure.value.extra == extra
        site.push("Own server", {".lfsconfig": ""})
        for site.lfs_url in (inner.url, f"file://{local}"):
            with pytest.raises(ExtraFailed, match=refused[site.lfs_url]):
                await check_out(site, tmp_path, personal=personal, submodules=False)
        assert inner.logins == []


@needs_lfs
@pytest.mark.soak
async def test_lfs_contents_are_verified(tmp_path: Path) -> None:
    with GitServer(tmp_path) as site:
        site.track_in_lfs("*.png")
        site.push("Site", {"logo.png": "picture"})
        (stored,) = site.lfs_objects.glob("*/*/*")
        pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{stored.name}\nsize 7\n"
        (tmp_path / "outside").write_text(pointer)
        site.add_link("link.png", tmp_path / "outside")
        site.push("Link", {})
        site.lfs_url = site.lfs_url.replace(f"/{site.url.rpartition('/')[2]}", f"{site.MOVED}/a.git")
        assert (await check_out(site, tmp_path) / "logo.png").read_text() == "picture"
        assert (tmp_path / "outside").read_text() == pointer
        stored.unlink()
        with pytest.raises(ExtraFailed, match=r"does not have 'logo\.png': 'Object does not exist'"):
            await check_out(site, tmp_path)
        stored.write_text("PICTURE")
        with pytest.raises(ExtraFailed, match=r"sent other contents for 'logo\.png'"):
            await check_out(site, tmp_path)
        assert (await check_out(site, tmp_path, lfs=False) / "logo.png").read_text() == pointer


@pytest.mark.parametrize(
    ("parent", "url", "expected"),
    [
        ("https://host:8/a/b.git", "../c.git", "https://host:8/a/c.git"),
        ("https://host/a/b/", "./c", "https://host/a/b/c"),
        ("https://host/a/b", "../../../../other/c", "https://host/other/c"),
        ("git@host:a/b.git", "../../c/d.git", "git@host:c/d.git"),
        ("git@host:/srv/b.git", "../c.git", "git@host:/srv/c.git"),
        ("ssh://git@host:2/a/b", "../c", "ssh://git@host:2/a/c"),
        ("https://host/a", "https://ann@other/b", "https://other/b"),
    ],
)
def test_relative_submodules_stay_on_their_server(parent: str, url: str, expected: str) -> None:
    assert git_urls.resolve_submodule_url(url, parent) == expected

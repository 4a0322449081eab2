"""Tests images that a real engine builds from other services' images and from git repositories."""

import json
from pathlib import Path

import pytest

from hivemind.cli.commands.images import registry_bridge
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.git_server import GitServer, needs_lfs
from tests.support.images import BUSYBOX_IMAGE

pytestmark = [pytest.mark.docker, pytest.mark.soak, needs_lfs]


def test_builds_support_base_images_repositories_submodules_and_lfs(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_HOST", docker_host)
    monkeypatch.setenv("GIT_SSL_CAINFO", str(tmp_path / GitServer.CERTIFICATE))
    monkeypatch.delattr(registry_bridge, "open_registry_proxy")
    options = ("--allowed-targets", "127.0.0.0/8")
    with (
        GitServer(tmp_path) as site,
        GitServer(tmp_path) as theme,
        Cluster(
            nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host, options=options
        ) as cluster,
    ):
        hivemind = command_line(cluster, 1)

        def run(*arguments: str) -> str:
            result = hivemind(*arguments)
            assert result.exit_code == 0, result.output
            return result.output

        site.add_submodule("theme", theme.url, theme.push("Theme", {"style.css": "red "}))
        site.track_in_lfs("*.png")
        dockerfile = f"FROM {BUSYBOX_IMAGE}\nCOPY . /site\nRUN cat /site/theme/* /site/logo.png /site/release\n"
        # The names lead to a closed port of loopback, so that no registry is asked.
        base = {"image": "127.0.0.1:9/shop/base", "build": f"{site.url}#main", "deploy": {"replicas": 0}}
        middle = {"context": "empty", "dockerfile_inline": f"FROM {base['image']}"}
        app = {"context": "empty", "dockerfile_inline": "FROM a", "additional_contexts": {"a": "service:middle"}}
        services = {
            "app": {"image": "127.0.0.1:9/shop/app", "build": app, "command": "sleep 600", "stop_grace_period": "0s"},
            "middle": {**base, "image": "127.0.0.1:9/shop/middle", "build": middle},
            "base": base,
        }
        (tmp_path / "empty").mkdir()
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
        deploy = ("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"))
        for release in ("1", "2"):
            site.push(release, {"Dockerfile": dockerfile, "logo.png": "picture ", "release": release})
            run(*deploy)
            files = ("/site/theme/style.css", "/site/logo.png", "/site/release")
            shown = cluster.cli(1, "exec", "-n", "shop", "app", "--", "cat", *files)
            assert shown.stdout == f"red picture {release}", shown.stderr
        assert "building" not in run(*deploy)

        site.push("3", {"release": "3"})
        run("pipeline", "create", "site", "--repository", site.url, "--no-deploy")
        assert "red picture 3" in run("pipeline", "trigger", "site", "--follow")
        site.add_submodule("theme", "../missing.git", "1" * 40)
        site.push("Lost", {"Dockerfile": dockerfile.replace("/site/theme/* ", "")})
        failed = hivemind("pipeline", "trigger", "site", "--follow")
        assert failed.exit_code == 1
        assert "`hivemind pipeline update site -n default --no-submodules`" in " ".join(failed.output.split())
        run("pipeline", "update", "site", "--no-submodules", "--no-deploy")
        assert "submodules are left out" in run("pipeline", "trigger", "site", "--follow")

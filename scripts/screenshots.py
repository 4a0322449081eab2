"""Makes the manual's pictures of the dashboard, from the guide's site and two others on three Docker hosts.

    .venv/bin/python -m scripts.screenshots

Requires an idle machine, root, Chromium and the lab. It replaces the files hivemind/docs/guide/dashboard*.png.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, chdir
from pathlib import Path

from playwright.sync_api import expect

from tests.e2e.copied_databases import WAIT_S, remove_pools
from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.hivemind.manual.shell import ROOT, blocks
from tests.lab.lab import Lab, why_no_lab
from tests.support import postgres_images
from tests.support.browser import chromium, load, logged_in, why_no_browser
from tests.support.cluster import Node
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.waiting import wait_until

DOCS = ROOT / "hivemind/docs/guide"
PICTURES = {
    "dashboard": ("", "shop.example.com"),
    "dashboard-stack": ("stacks/shop", "shop.example.com"),
    "dashboard-app": ("apps/web?namespace=shop", "node-"),
    "dashboard-domains": ("domains", "shop.example.com"),
    "dashboard-nodes": ("nodes", "node-3"),
}
"""By name: the page's path, and a text that it has once it is loaded."""
_MAJOR = 15
_HISTORY_S = 45.0
"""The charts need a few readings."""


class GuideCluster(LabCluster):
    """Its nodes have the names that the guide gives them."""

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return LabNode(self.lab.host(number), number, f"node-{number}", self.data_dir, argv)


def run(cluster: LabCluster, folder: Path, *commands: str) -> None:
    with chdir(folder):
        for command in commands:
            if (done := cluster.cli(1, *command.split())).returncode:
                raise SystemExit(f"hivemind {command}: {done.stdout}{done.stderr}")


def deploy_site(cluster: LabCluster, folder: Path) -> None:
    """Deploy a static site with the folder's name."""
    folder.mkdir()
    web = {
        "image": NGINX_IMAGE,
        "deploy": {"replicas": 2},
        "volumes": ["./index.html:/usr/share/nginx/html/index.html:ro"],
        "x-hivemind": {"routes": [f"{folder.name}.example.com=80"]},
    }
    (folder / "index.html").write_text(folder.name)
    (folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    run(cluster, folder, "stack deploy --detach")


def back_up(cluster: LabCluster, folder: Path) -> None:
    (folder / "backups").mkdir()
    (folder / "passphrase.txt").write_text("correct horse battery staple")
    run(cluster, folder, f"backup init {folder}/backups --passphrase-file passphrase.txt", "backup run")


def deploy_shop(cluster: LabCluster, folder: Path) -> None:
    compose = next(block.text for block in blocks(DOCS / "three-machines.md") if block.language == "yaml")
    compose = compose.replace("nginx:1.29", NGINX_IMAGE).replace("postgres:17", postgres_images.name_image(_MAJOR))
    (folder / "site").mkdir(parents=True)
    for name, text in {"compose.yaml": compose, ".env": "DB_PASSWORD=example", "site/index.html": "Open"}.items():
        (folder / name).write_text(text)
    run(cluster, folder, "admin config set domains.acme_directory cluster", "stack deploy")

    def is_protected() -> bool:
        return bool(cluster.get(1, "/databases/db", namespace="shop")["protection"] == "synchronous")

    wait_until(is_protected, WAIT_S, "the database's copy", poll_s=1.0)


def main() -> None:
    if problem := why_no_lab() or why_no_browser() or postgres_images.why_missing(_MAJOR):
        raise SystemExit(problem)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-pictures-")))
        stack.callback(remove_pools, folder / "cluster")
        lab = stack.enter_context(Lab(3))
        for archive in (nginx_archive(), postgres_images.make_archive(_MAJOR)):
            for host in lab.hosts:
                host.engine.load_image(archive)
        cluster = stack.enter_context(GuideCluster(lab, data_dir=folder / "cluster"))
        deploy_shop(cluster, folder / "shop")
        for name in ("blog", "docs"):
            deploy_site(cluster, folder / name)
        back_up(cluster, folder)
        time.sleep(_HISTORY_S)
        window = logged_in(stack.enter_context(chromium()), cluster, viewport={"width": 1280, "height": 760})
        for name, (path, text) in PICTURES.items():
            page = window.new_page()
            load(page, f"{cluster.node(1).url}/{path}")
            expect(page.get_by_role("main").get_by_text(text).first).to_be_visible()
            expect(page.locator(".loading")).to_have_count(0)
            page.screenshot(path=DOCS / f"{name}.png")
            page.close()


if __name__ == "__main__":
    main()

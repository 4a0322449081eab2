"""Takes the manual's pictures of the dashboard, and replaces the files hivemind/docs/guide/dashboard*.png.

    .venv/bin/python -m scripts.screenshots [tour] [repository] [overview]

`tour` shows the quick start's site and two others on three Docker hosts. `repository` follows the guide "From a
repository to a site" on one host. Both require the lab. `overview` shows a stack's page on one daemon with the process
engine, in which most services are stand-ins. The default is all three. Requires root and Chromium.
"""

import json
import random
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, chdir
from pathlib import Path

from playwright.sync_api import BrowserContext, Page, expect

from tests.applications.platforms import Hivemind
from tests.applications.repository_guide import REPOSITORY, RepositoryReader, open_reader
from tests.applications.visitor import Visitor
from tests.dashboard import busy_site
from tests.e2e.copied_databases import WAIT_S, remove_pools
from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.hivemind.manual.parts import write_part
from tests.hivemind.manual.shell import ROOT, blocks
from tests.lab.cpu_times import separate_cpu_times
from tests.lab.lab import Lab, why_no_lab
from tests.support import postgres_images
from tests.support.browser import chromium, load, logged_in, why_no_browser
from tests.support.cluster import Cluster, Node
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.waiting import wait_until

DOCS = ROOT / "hivemind/docs/guide"
TOUR = {
    "dashboard": ("", "shop.example.com"),
    "dashboard-app": ("apps/web?namespace=shop", "node-"),
    "dashboard-domains": ("domains", "shop.example.com"),
    "dashboard-nodes": ("nodes", "node-3"),
}
"""By name: the page's path, and a text that it has once it is loaded."""
SETTINGS = {
    "dashboard-variables": ("stacks/shop/variables", "MAIL_KEY"),
    "dashboard-data": ("stacks/shop/data", "uploads"),
}
_VIEWPORT = {"width": 1280, "height": 760}
_MAJOR = 15
_VISITS_PER_S = 3.0
_HISTORY_S = 120.0
"""How long the site is visited before the pictures are taken. The charts get a reading every 15 s."""


class GuideCluster(LabCluster):
    """Its nodes have the names that the guide gives them."""

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return LabNode(self.lab.host(number), number, f"node-{number}", self.data_dir, argv)


class LoneCluster(Cluster):
    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return Node(number, f"node-{number}", address, self.data_dir, argv)


class GuidePlatform(Hivemind):
    cluster_class = GuideCluster


def run(cluster: Cluster, folder: Path, *commands: str) -> None:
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


def back_up(cluster: Cluster, folder: Path) -> None:
    (folder / "backups").mkdir()
    (folder / "passphrase.txt").write_text("correct horse battery staple")
    run(cluster, folder, f"backup init {folder}/backups --passphrase-file passphrase.txt", "backup run")


def deploy_shop(cluster: LabCluster, folder: Path) -> None:
    compose = next(block.text for block in blocks(write_part("high-availability")) if block.language == "yaml")
    compose = compose.replace("nginx:1.30", NGINX_IMAGE).replace("postgres:17", postgres_images.name_image(_MAJOR))
    (folder / "site").mkdir(parents=True)
    for name, text in {"compose.yaml": compose, ".env": "DB_PASSWORD=example", "site/index.html": "Open"}.items():
        (folder / name).write_text(text)
    run(cluster, folder, "admin config set domains.acme_directory cluster", "stack deploy")

    def is_protected() -> bool:
        return bool(cluster.get(1, "/databases/db", namespace="shop")["protection"] == "synchronous")

    wait_until(is_protected, WAIT_S, "the database's copy", poll_s=1.0)


def visit_shop(cluster: LabCluster, folder: Path) -> None:
    """Request the shop's page for `_HISTORY_S`, so that the charts have traffic to show."""
    (ca := folder / "ca.pem").write_text(
        cluster.cli(1, "admin", "ca", "--data-dir", str(cluster.node(1).data_dir)).stdout
    )
    end = time.monotonic() + _HISTORY_S
    with Visitor("shop.example.com", cluster.node(1).address, ca) as visitor:
        while time.monotonic() < end:
            visitor.get("/").raise_for_status()
            time.sleep(random.expovariate(_VISITS_PER_S))


def rewrite_requests(window: BrowserContext, pattern: str, replacement: str) -> None:
    """Replace a regular expression in the dashboard's API requests, which it sends over a WebSocket."""
    window.add_init_script(
        f"""const send = WebSocket.prototype.send;
        WebSocket.prototype.send = function (text) {{
          send.call(this, text.replace(new RegExp({json.dumps(pattern)}), {json.dumps(replacement)}));
        }};"""
    )


def save_picture(page: Page, name: str, text: str) -> None:
    """Save the page once it has loaded and shows `text`."""
    expect(page.get_by_role("main").get_by_text(text).first).to_be_visible(timeout=WAIT_S * 1000)
    expect(page.locator(".loading")).to_have_count(0, timeout=WAIT_S * 1000)
    page.screenshot(path=DOCS / f"{name}.png")


def save_pictures(window: BrowserContext, cluster: LabCluster, pictures: Mapping[str, tuple[str, str]]) -> None:
    for name, (path, text) in pictures.items():
        with window.new_page() as page:
            load(page, f"{cluster.node(1).url}/{path}")
            save_picture(page, name, text)


def take_tour_pictures(folder: Path) -> None:
    with ExitStack() as stack:
        stack.callback(remove_pools, folder / "cluster")
        lab = stack.enter_context(Lab(3))
        for archive in (nginx_archive(), postgres_images.make_archive(_MAJOR)):
            for host in lab.hosts:
                host.engine.load_image(archive)
        stack.enter_context(separate_cpu_times(lab, folder))
        cluster = stack.enter_context(GuideCluster(lab, data_dir=folder / "cluster"))
        deploy_shop(cluster, folder / "shop")
        for name in ("blog", "docs"):
            deploy_site(cluster, folder / name)
        back_up(cluster, folder)
        started = time.time()
        visit_shop(cluster, folder)
        window = logged_in(stack.enter_context(chromium()), cluster, viewport=_VIEWPORT)
        # The shortest period of the charts is 15 minutes, for most of which this cluster did not exist.
        rewrite_requests(window, r"since=\d+", f"since={started:.0f}")
        save_pictures(window, cluster, TOUR)


def take_overview_picture(folder: Path) -> None:
    domain = "shop.example.com"
    with LoneCluster(nodes=1, data_dir=folder / "cluster") as cluster, chromium() as browser:
        started = time.time()
        busy_site.deploy(cluster, "shop", busy_site.make_shop(domain, 4, delay_s=0.04))
        busy_site.wait_for_site(cluster, domain)
        with busy_site.visit_sites(cluster, [domain]):
            back_up(cluster, folder)
            time.sleep(_HISTORY_S)
            busy_site.deploy(cluster, "shop", busy_site.make_shop(domain, 4))
            time.sleep(_HISTORY_S)
            window = logged_in(browser, cluster, viewport=_VIEWPORT | {"height": 950})
            rewrite_requests(window, r"since=\d+", f"since={started:.0f}")
            load(page := window.new_page(), f"{cluster.node(1).url}/stacks/shop")
            save_picture(page, "dashboard-stack", "Last backup")


def take_repository_pictures(folder: Path) -> None:
    with open_reader(folder, GuidePlatform) as reader:
        follow_with_pictures(reader)


def follow_with_pictures(reader: RepositoryReader) -> None:
    guide, cluster = write_part("repository-to-site"), reader.platform.cluster
    reader.follow(guide, end="## Deploy the site")
    with chromium() as browser:
        window = logged_in(browser, cluster, viewport=_VIEWPORT | {"height": 1520})
        rewrite_requests(window, REPOSITORY, reader.git.url)
        load(page := window.new_page(), f"{cluster.node(1).url}/new")
        page.get_by_label("Repository URL").fill(REPOSITORY)
        page.get_by_role("button", name="Continue").click()
        page.get_by_label("Domain", exact=True).fill("shop.example.com", timeout=WAIT_S * 1000)
        page.get_by_label("Variables", exact=True).fill("SHOP_NAME=Photo prints")
        save_picture(page, "dashboard-new-stack", "Data directory")
    reader.follow(guide, "## Deploy the site", "## Roll back")
    with chromium() as browser:
        save_pictures(logged_in(browser, cluster, viewport=_VIEWPORT | {"height": 860}), cluster, SETTINGS)


def main() -> None:
    sets = {"tour": take_tour_pictures, "repository": take_repository_pictures, "overview": take_overview_picture}
    names = sys.argv[1:] or list(sets)
    if not set(names) <= set(sets):
        raise SystemExit(__doc__)
    needs_lab = names != ["overview"]
    if problem := why_no_browser() or (needs_lab and (why_no_lab() or postgres_images.why_missing(_MAJOR))):
        raise SystemExit(problem)
    for name in names:
        with tempfile.TemporaryDirectory(prefix="hivemind-pictures-") as folder:
            sets[name](Path(folder))


if __name__ == "__main__":
    main()

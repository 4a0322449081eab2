"""Compares the dashboard of a cluster with 1,000 apps with that of a cluster with 100.

    .venv/bin/python -m scripts.bench.dashboard [--rounds 9] [--apps 100]

A time lasts from the request of a page in a new window, without a cache, until the page shows the number of all apps.
An app is changed before each, so that the daemon has no cached answer. Each app has two replicas, which wait for a
node. The clusters take turns.
"""

import argparse
import itertools
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from playwright.sync_api import Browser

from scripts.bench.requirements import require_programs
from tests.support.browser import chromium, logged_in, why_no_browser
from tests.support.cluster import Cluster

PAGES = {"the overview": ("", "of {apps:,} running"), "the list of apps": ("apps", "{apps:,} services")}
"""The path of each page, and what it shows when it can be used."""
_SPEC = {"image": "hivemind/whoami", "replicas": 2, "node_affinity": "nowhere=true"}
_BATCH = 50
_REPLICAS = itertools.cycle((1, 2, 3))
_SHOWN = "text => document.body.textContent.includes(text) && performance.now()"


def fill(cluster: Cluster, apps: int) -> None:
    deploys = [{"method": "POST", "path": "/deploy", "body": {"name": f"app-{n}", **_SPEC}} for n in range(apps)]
    with cluster.client(1, timeout_s=60) as client:
        for start in range(0, apps, _BATCH):
            batch = {"operations": deploys[start : start + _BATCH], "atomic": True}
            client.post("/api/batch", json=batch).raise_for_status()


def measure_ms(browser: Browser, cluster: Cluster, path: str, text: str) -> float:
    with logged_in(browser, cluster) as window, cluster.client(1) as client:
        page = window.new_page()
        client.post("/api/scale", json={"name": "app-0", "replicas": next(_REPLICAS)}).raise_for_status()
        page.goto(f"{cluster.node(1).url}/{path}", wait_until="commit")
        # By the page's own clock. `wait_for_function` would evaluate a string, which the page's policy forbids.
        while not (shown_ms := page.evaluate(f"text => document.body && ({_SHOWN})(text)", text)):
            page.evaluate("new Promise(requestAnimationFrame)")
        return float(shown_ms)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--apps", type=int, default=100, help="of the small cluster")
    settings = parser.parse_args()
    if why_no_browser():
        require_programs("chromium")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-dashboard-")))
        sizes = settings.apps, 10 * settings.apps
        clusters = {apps: stack.enter_context(Cluster(nodes=1, data_dir=folder / str(apps))) for apps in sizes}
        for apps, cluster in clusters.items():
            fill(cluster, apps)
        browser = stack.enter_context(chromium())
        for name, (path, text) in PAGES.items():
            pairs = [
                [measure_ms(browser, cluster, path, text.format(apps=apps)) for apps, cluster in clusters.items()]
                for _ in range(settings.rounds)
            ]
            few_ms, many_ms = (median(side) for side in zip(*pairs, strict=True))
            print(f"{name}: {many_ms:.0f} ms beside {few_ms:.0f} ms: {median(many / few for few, many in pairs):.2f}")


if __name__ == "__main__":
    main()

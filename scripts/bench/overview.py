"""Measures the CPU time that an open Overview of a stack costs its node's daemon.

    .venv/bin/python -m scripts.bench.overview [--services 25] [--seconds 120] [--rounds 2]

One daemon with the process engine runs a site under traffic, and has a full usage history, which is synthetic. Periods
without a page alternate with periods in which the page shows six hours. Requires root, HAProxy and Chromium.
"""

import argparse
import os
import tempfile
import time
import zlib
from pathlib import Path
from statistics import mean

from playwright.sync_api import expect

from runtime.usage_history.store import KEPT_SLOTS, SLOT_S, ContainerOwner, RequestSamples, UsageStore
from scripts.bench.requirements import require_programs
from tests.dashboard.busy_site import deploy, make_shop, visit_sites, wait_for_site
from tests.support.browser import chromium, load, logged_in, why_no_browser
from tests.support.cluster import Cluster

_DOMAIN = "shop.example.test"
_WARM_UP_S = 60
"""A restarted daemon is busier at first."""


def fill_history(cluster: Cluster, services: list[str]) -> None:
    """Restart the node with samples of each service for all the time that it retains."""
    node, sample = cluster.node(1), (0.01, 2e7, 1e3, 1e3, 1.0)
    node.sigterm()
    store, end = UsageStore(node.name), int(time.time() // SLOT_S)
    containers = {name: (ContainerOwner(f"shop/{name}", "shop"), sample) for name in services}
    requests = RequestSamples({ContainerOwner("shop/web", "shop"): (3.0, 0.03, 0.04)})
    for slot in range(end - KEPT_SLOTS, end):
        store.add_slot_samples(slot, sample, containers, requests)
    next(node.data_dir.rglob("usage-history")).write_bytes(zlib.compress(store.serialize()))
    node.start()
    cluster.wait_ready([1])


def measure_percent(pid: int, seconds: float) -> float:
    """Return the share of a core that a process uses in the next `seconds`."""

    def read_cpu_s() -> float:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before_s = read_cpu_s()
    time.sleep(seconds)
    return 100 * (read_cpu_s() - before_s) / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--services", type=int, default=25, help="1, or at least 4")
    parser.add_argument("--seconds", type=float, default=120, help="the length of each period")
    parser.add_argument("--rounds", type=int, default=2)
    settings = parser.parse_args()
    require_programs("haproxy", *["chromium"] * bool(why_no_browser()))
    with (
        tempfile.TemporaryDirectory(prefix="hivemind-overview-") as folder,
        Cluster(nodes=1, data_dir=Path(folder), executed=True) as cluster,
    ):
        deploy(cluster, "shop", shop := make_shop(_DOMAIN, settings.services))
        fill_history(cluster, list(shop["services"]))
        wait_for_site(cluster, _DOMAIN)
        closed, opened = [], []
        with visit_sites(cluster, [_DOMAIN]), chromium() as browser:
            time.sleep(_WARM_UP_S)
            for _ in range(settings.rounds):
                with logged_in(browser, cluster) as window:
                    load(page := window.new_page(), f"{cluster.node(1).url}/stacks/shop")
                    page.get_by_role("button", name="6 h").click()
                    expect(page.locator(".traffic .plot")).to_have_count(3)
                    opened.append(measure_percent(cluster.node(1).pid, settings.seconds))
                    expect(page.locator("main .problem")).to_have_count(0)
                closed.append(measure_percent(cluster.node(1).pid, settings.seconds))
                print(f"open: {opened[-1]:.2f} %, closed: {closed[-1]:.2f} %", flush=True)
        print(f"An open Overview of {settings.services} services costs {mean(opened) - mean(closed):.2f} % of a core.")


if __name__ == "__main__":
    main()

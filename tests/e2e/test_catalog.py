"""Tests catalog templates in both formats on real hosts: install, HTTPS access, update and a power cut."""

import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site
from tests.e2e.managed_postgres import open_postgres_site
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import serve_s3
from tests.hivemind.manual.reader import Reader
from tests.support.browser import chromium, load, logged_in
from tests.support.postgres_images import name_image, why_missing
from tests.support.templates import make_coolify, make_dokploy, replace_public_sources, save
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.skipif(why_missing(18) is not None, reason=why_missing(18) or ""),
    pytest.mark.timeout(900),
]


class Visitor:
    """Visits the guest books with curl, which trusts only the cluster's CA."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.site, self._ca = site, folder / "ca.pem"
        # Otherwise the nodes would ask Let's Encrypt.
        self.run("admin", "config", "set", "domains.acme_directory", "cluster")
        self._ca.write_text(self.run("admin", "ca", "--data-dir", str(site.cluster.node(1).data_dir)))

    def run(self, *words: str) -> str:
        done = self.site.cluster.cli(self.site.door, *words, timeout_s=WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def fetch(self, domain: str, entry: str = "") -> str:
        place = ["--noproxy", "*", "--resolve", f"{domain}:443:{self.site.address}", "--cacert", str(self._ca)]
        command = ["curl", "-sS", "-m", "10", *place, f"https://{domain}/cgi-bin/book?{entry}"]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.stdout + done.stderr

    def wait_for(self, domain: str, *lines: str) -> None:
        def has_lines() -> bool:
            return set(lines) <= set(self.fetch(domain).splitlines())

        wait_until(has_lines, WAIT_S, lambda: f"{lines} in {self.fetch(domain)}", poll_s=0.3)

    def find_writer(self, stack: str, volume: str) -> int:
        """Return the node of a volume, once its copy would take over with all that was written by now."""
        since_s = time.monotonic()

        def read() -> str:
            found = self.site.call("GET", f"/volumes/{volume}?namespace={stack}")["replication"]
            is_ready = found and found["ready"] >= found["wanted"] and found["auto_failover"] and not found["move"]
            lag_s = max(each["lag_s"] or 0 for each in found["copies"]) if is_ready else 0
            return found["writer"] if is_ready and lag_s < time.monotonic() - since_s else ""

        writer = wait_until(read, WAIT_S, f"the copy of {stack}/{volume}", poll_s=0.5, errors=NOT_YET)
        return self.site.cluster.number_of(writer)


@pytest.fixture
def visitor(tmp_path: Path, hosts: int) -> Iterator[Visitor]:
    with open_postgres_site(tmp_path / "cluster", 18, hosts=hosts) as site:
        yield Visitor(site, tmp_path)


def make_source(version: str) -> dict[str, str]:
    return make_coolify("one", name_image(18), version) | make_dokploy("two", name_image(18), version)


@pytest.mark.soak
@pytest.mark.browser
@pytest.mark.parametrize("hosts", [1, 3])
def test_apps_are_installed_and_updated_and_survive_the_loss_of_their_machine(visitor: Visitor, hosts: int) -> None:
    """In CI, tests/applications/test_durable_responses.py cuts the power of a template's machine."""
    site = visitor.site
    replace_public_sources(site.cluster, "team", make_source("first"))
    began_s = time.monotonic()
    printed = visitor.run("catalog", "install", "one", "--domain", "one.example.com")
    passwords = {"one": re.findall(r"ADMIN_PASSWORD: (\w+)", printed)[0]}
    assert "  https://one.example.com/\n" in printed

    def wait_for(name: str, version: str, *lines: str) -> None:
        domain = f"{name}.example.com"
        visitor.wait_for(domain, f"{version} at https://{domain} for {passwords[name]}", *lines)

    wait_for("one", "first")
    print(f"from the command to the answer by HTTPS: {time.monotonic() - began_s:.1f} s")
    with chromium() as browser:
        page = logged_in(browser, site.cluster).new_page()
        load(page, f"{site.cluster.node(1).url}/catalog")
        page.get_by_role("main").get_by_role("link", name="two").click()
        page.get_by_label("Domain").fill("two.example.com")
        page.get_by_role("button", name="Show the plan").click()
        page.get_by_role("button", name="Install").click()
        passwords["two"] = page.locator(".facts code").inner_text()
        wait_for("two", "first")
        for name in passwords:
            assert "rows: before" in visitor.fetch(f"{name}.example.com", "before")

        site.call("PUT", "/catalog/sources/team", {"template_files": make_source("second")})
        assert '+echo "second at' in visitor.run("catalog", "install", "one")
        load(page, f"{site.cluster.node(1).url}/catalog/installed")
        page.get_by_role("row").filter(has_text="update available").get_by_role("link", name="two").click()
        page.get_by_role("button", name="Show the plan").click()
        expect(page.get_by_label("File changes")).to_contain_text('+echo "second at')
        page.get_by_role("button", name="Update").click()
        expect(page.locator(".facts code")).to_have_text(passwords["two"])

    for name in passwords:
        wait_for(name, "second", "rows: before", "files: before")
    if hosts == 1:
        return

    for name in passwords:
        path = f"/databases/db?namespace={name}"
        wait_until(lambda path=path: site.call("GET", path)["protection"] == "synchronous", WAIT_S, path, poll_s=0.5)
    writers = [visitor.find_writer(name, volume) for name in passwords for volume in ("data", "uploads")]
    for name in passwords:
        assert "rows: before last" in visitor.fetch(f"{name}.example.com", "last")
    site.cut_power(writers[0])
    for name in passwords:
        wait_for(name, "second", "rows: before last")
        assert "files: before" in visitor.fetch(f"{name}.example.com")


@pytest.mark.soak
@pytest.mark.parametrize("hosts", [3])
def test_the_documented_catalog_commands_work(visitor: Visitor, tmp_path: Path) -> None:
    site, image = visitor.site, name_image(18)
    replace_public_sources(site.cluster, "coolify", make_coolify("umami", image))
    home = save({"key.txt": "secret", "passphrase.txt": "correct horse"}, tmp_path / "home")
    save(make_dokploy("wiki", image), home / "templates")
    with serve_s3(site.cluster.lab.place.observer) as store:
        Reader(site.cluster, home, {"https://s3.example.com": store}, own_servers=[store]).follow(*pages(["catalog"]))
        schedules = site.call("GET", "/backup-schedules")["backup_schedules"]
        assert len(schedules) == 2
        # A managed database starts its first backup automatically, and refuses a second one meanwhile.
        path = "/backup-schedules/umami-data?namespace=umami"
        wait_until(lambda: site.call("GET", path)["status"] == "succeeded", WAIT_S, "the first backup", poll_s=0.5)
        for each in schedules:
            visitor.run("volume", "backup-schedule", "run", f"umami/{each['name']}")
    assert "rows: exported" in visitor.fetch("stats.example.com", "exported")

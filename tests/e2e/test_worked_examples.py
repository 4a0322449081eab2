"""Tests the manual's machine outage examples, on three hosts with Docker and a real PostgreSQL."""

import re
import socket
import ssl
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site, open_site
from tests.hivemind.manual.followed import pages, split_example
from tests.hivemind.manual.outside import serve_s3
from tests.hivemind.manual.reader import Reader
from tests.support.cluster import Node
from tests.support.program_images import NGINX_IMAGE, missing_programs, nginx_archive, postgres_archive
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.soak,
    pytest.mark.skipif(missing_programs() is not None, reason=f"not installed: {missing_programs()}"),
    pytest.mark.timeout(900),
]
POSTGRES_IMAGE = "postgres:clients"
# The official image needs no PGPASSWORD, because it trusts its own socket.
SHOP = f"""
services:
  web:
    image: {NGINX_IMAGE}
    depends_on: [db]
  db:
    image: {POSTGRES_IMAGE}
    environment: {{POSTGRES_PASSWORD: change-me, PGPASSWORD: change-me}}
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  data:
"""


class Example:
    """The example of a page, in steps that each end with a block of commands."""

    def __init__(self, site: Site, topic: str, folder: Path, words: Mapping[str, str]) -> None:
        (page,) = pages([topic])
        (home := folder / "home").mkdir()
        self._reader, self._file = Reader(site.cluster, home, words, untyped=()), folder / page.name
        self._steps = re.findall(r".*?```console\n.*?```\n", split_example(page)[1], re.DOTALL)

    def follow(self, steps: int = 1, given: str = "") -> None:
        """Type the next steps."""
        self._file.write_text("".join(self._steps.pop(0) for _ in range(steps)))
        self._reader.follow(self._file, given)

    def finish(self) -> None:
        assert self._steps
        self.follow(len(self._steps))


@pytest.fixture
def reboot_marker(tmp_path: Path) -> Path:
    """The file that a node creates in place of rebooting its machine."""
    return tmp_path / "reboot"


@pytest.fixture
def site(tmp_path: Path, reboot_marker: Path) -> Iterator[Site]:
    with open_site(
        tmp_path / "cluster", options=["--reboot-command", f"touch {reboot_marker}"], rate_limited=True
    ) as opened:
        clients = ["psql", "pg_dump", "pg_dumpall", "pg_restore", "pg_isready"]
        for archive in (nginx_archive(), postgres_archive(POSTGRES_IMAGE, clients=clients)):
            for host in opened.cluster.lab.hosts:
                host.engine.load_image(archive)
        yield opened


def run_cli(site: Site, *arguments: str) -> str:
    done = site.cluster.cli(1, *arguments, timeout_s=WAIT_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_sql(site: Site, sql: str) -> str:
    return run_cli(site, "exec", "db", "-n", "shop", "--", "psql", "-U", "postgres", "-At", "-c", sql).strip()


def read_volume(site: Site) -> dict:
    return site.call("GET", "/volumes/data?namespace=shop")


def deploy_shop(site: Site, folder: Path) -> None:
    """Deploy the project on node 3, with 1042 orders in its database."""
    (file := folder / "shop.yaml").write_text(SHOP)
    others = [f"/nodes/{node.name}/maintenance" for node in site.cluster.nodes[:2]]
    for path in others:
        site.call("POST", path, {"enable": True, "drain": False})
    run_cli(site, "stack", "deploy", "shop", "-f", str(file))
    for path in others:
        site.call("POST", path, {"enable": False})
    wait_until(lambda: run_sql(site, "SELECT 1"), WAIT_S, "the database", poll_s=0.5, errors=(AssertionError,))
    run_sql(site, "CREATE TABLE orders AS SELECT generate_series(1, 1042) AS id")
    assert read_volume(site)["node_id"] == site.cluster.node(3).name


@pytest.mark.btrfs
def test_the_machine_of_a_database_is_rebooted(site: Site, reboot_marker: Path, tmp_path: Path) -> None:
    def is_copied() -> bool:
        return (read_volume(site).get("replication") or {}).get("ready") == 2

    def reboot() -> None:
        wait_until(reboot_marker.exists, WAIT_S, "the order to reboot")
        site.cluster.node(3).stop()
        site.cut_power(3)
        site.power_on(3)

    deploy_shop(site, tmp_path)
    example = Example(site, "machines", tmp_path, {})
    example.follow(2)
    assert not reboot_marker.exists()
    wait_until(is_copied, WAIT_S, "the copy", poll_s=0.5, errors=NOT_YET)
    run_cli(site, "wait", "db", "-n", "shop")
    with ThreadPoolExecutor(1) as machine:
        rebooted = machine.submit(reboot)
        example.finish()
        rebooted.result()
    assert read_volume(site)["node_id"] != site.cluster.node(3).name
    assert run_sql(site, "SELECT count(*) FROM orders") == "1042"

    run_cli(site, "stack", "deploy", "shop", "-f", str(tmp_path / "shop.yaml"))
    assert read_volume(site)["replication"]["wanted"] == 2


def test_a_database_is_backed_up_lost_and_restored(site: Site, tmp_path: Path) -> None:
    def is_reported() -> bool:
        return "which is down" in str(site.call("GET", "/alerts"))

    deploy_shop(site, tmp_path)
    with serve_s3(site.cluster.lab.place.observer) as store:
        # The address is in a file, because the reader types no URL that is not on loopback.
        (file := tmp_path / "store").write_text(store)
        example = Example(site, "database-dumps", tmp_path, {"https://s3.example.com": f"$(cat {file})"})
        example.follow(3, "echo secret > key.txt")
        run_sql(site, "INSERT INTO orders VALUES (1043)")
        site.cut_power(3)
        wait_until(is_reported, WAIT_S, "the alert about the database", poll_s=0.5, errors=NOT_YET)
        example.finish()
    assert read_volume(site)["node_id"] != site.cluster.node(3).name
    assert run_sql(site, "SELECT count(*) FROM orders") == "1042"


def test_a_domain_with_three_records_survives_the_loss_of_a_machine(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_answering(nodes: int) -> None:
        def answers() -> bool:
            (domain,) = site.call("GET", "/domains?namespace=shop")["domains"]
            (app,) = site.call("GET", "/apps?namespace=shop")["apps"]
            found = domain["certificate"]["status"], domain["answering_nodes"], domain["nodes"], app["running_replicas"]
            return found == ("valid", nodes, 3, 2) and all(map(has_certificate, site.cluster.nodes[:nodes]))

        wait_until(answers, WAIT_S, f"the domain at {nodes} nodes", poll_s=0.5, errors=NOT_YET)

    def has_certificate(node: Node) -> bool:
        """A node's proxy loads a certificate a moment after the cluster has it. Raises OSError until then."""
        trust = ssl.create_default_context(cafile=ca)
        with (
            socket.create_connection((node.address, 443), 5) as plain,
            trust.wrap_socket(plain, server_hostname="shop.example.com") as secured,
        ):
            return bool(secured.getpeercert())

    # Otherwise the nodes would ask Let's Encrypt.
    run_cli(site, "admin", "config", "set", "domains.acme_directory", "cluster")
    (ca := tmp_path / "ca.pem").write_text(
        run_cli(site, "admin", "ca", "--data-dir", str(site.cluster.node(1).data_dir))
    )
    monkeypatch.setenv("CURL_CA_BUNDLE", str(ca))
    monkeypatch.setenv("no_proxy", "*")
    addresses = {f"203.0.113.{node.number}": node.address for node in site.cluster.nodes}
    words = {"nginx": NGINX_IMAGE, **addresses}
    example = Example(site, "domains", tmp_path, words)
    example.follow()
    wait_answering(3)
    example.follow()
    site.cut_power(3)
    wait_answering(2)
    example.finish()

"""Tests recovery of a stack with PostgreSQL and uploads after node losses, using only the commands Hivemind prints."""

import re
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.archived_shop import Shop, find_commands, open_shop_lab
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.test_postgres_recovery import pytestmark as _needs
from tests.e2e.test_restores import REPOSITORY
from tests.support.leaders import wait_all_voting
from tests.support.postgres_images import name_image

pytestmark = _needs
RECOVER = "hivemind stack recover shop"
COMPOSE = f"""
name: shop
services:
  db:
    image: {name_image(15)}
    environment: {{POSTGRES_PASSWORD: change-me}}
    volumes: ["data:/var/lib/postgresql/data"]
    x-hivemind: {{database: postgres}}
  web:
    image: {name_image(15)}
    depends_on: [db]
    stop_grace_period: 1s
    tmpfs: [/var/lib/postgresql/data]
    volumes: ["uploads:/uploads"]
    command: [sleep, infinity]
volumes:
  data: {{external: true}}
  uploads: {{external: true}}
"""


@contextmanager
def open_shop(folder: Path, *, database_copies: int, uploads_node: int) -> Iterator[Shop]:
    """Yield a stack whose database is on node 2. It has 50 orders and 2 uploads; its backup has 20 and 1."""
    with open_shop_lab(folder, 3) as (lab, garage), LabCluster(lab, data_dir=folder / "cluster") as cluster:
        wait_all_voting(cluster)
        shop = Shop(cluster, garage, folder / "home")
        (shop.home / "compose.yaml").write_text(COMPOSE)
        for name, number, options in (
            ("data", 2, f"--pooled --copies {database_copies}"),
            ("uploads", uploads_node, ""),
        ):
            shop.type(f"hivemind volume create {name} -n shop --node {cluster.node(number).name} {options}")
        shop.type("hivemind stack deploy")
        shop.query("CREATE TABLE orders (n int)")
        shop.add_orders(20)
        upload(shop, "saved")
        shop.type(f"hivemind backup init {REPOSITORY}")
        shop.wait_archived()
        shop.type("hivemind backup run shop")
        upload(shop, "later")
        shop.add_orders(30)
        yield shop


def upload(shop: Shop, name: str) -> None:
    shop.type(f"hivemind exec web -n shop -- sh -c {shlex.quote(f'touch /uploads/{name} && sync')}")


def list_uploads(shop: Shop) -> list[str]:
    return shop.type("hivemind exec web -n shop -- ls /uploads").split()


def cut_power(shop: Shop, *numbers: int) -> None:
    nodes = [shop.cluster.node(number) for number in numbers]
    for node in nodes:
        node.host.pause("host")
    for node in nodes:
        node.host.cut_power(node.data_dir)


def recover(shop: Shop) -> str:
    assert "--yes" in shop.type(RECOVER, fails=True)
    return shop.type(f"{RECOVER} --yes")


def test_the_loss_of_the_uploads_node_loses_no_row(tmp_path: Path) -> None:
    with open_shop(tmp_path, database_copies=2, uploads_node=3) as shop:
        cut_power(shop, 3)
        shop.wait_for(lambda: RECOVER in find_commands(shop.type("hivemind status", fails=None)), "the advice")
        for command in ("hivemind stack info shop", "hivemind volume info uploads -n shop"):
            assert RECOVER in find_commands(shop.type(command))
        count = shop.add_orders(10)
        recover(shop)
        assert (shop.count_orders(), list_uploads(shop)) == (count, ["saved"])


def test_the_loss_of_two_nodes_loses_no_row(tmp_path: Path) -> None:
    with open_shop(tmp_path, database_copies=2, uploads_node=2) as shop:
        shop.wait_for(lambda: shop.read("/databases/db")["protection"] == "synchronous", "the standby")
        cluster, count = shop.cluster, shop.add_orders(10)
        shop.door = cluster.number_of(shop.read("/volumes/data")["replication"]["copies"][1]["node_id"])
        cut_power(shop, *sorted(set(cluster.numbers) - {shop.door}))
        survivor = cluster.node(shop.door)
        survivor.sigterm()
        printed = survivor.host.exec(*cluster.program, "admin", "recover", "--from", str(survivor.data_dir), "--yes")
        assert set(re.findall(r"(?m)^ +(hivemind .*?)(?: +#.*)?$", printed)) == {RECOVER}
        survivor.start()
        cluster.wait_ready([shop.door])
        recover(shop)
        assert (shop.count_orders(), list_uploads(shop)) == (count, ["saved"])


@pytest.mark.soak
def test_an_outdated_replica_is_skipped_and_kept_with_the_time_of_its_data(tmp_path: Path) -> None:
    with open_shop(tmp_path, database_copies=2, uploads_node=1) as shop:
        shop.wait_for(lambda: shop.read("/databases/db")["protection"] == "synchronous", "the standby")
        cluster = shop.cluster
        replica = cluster.number_of(shop.read("/databases/db")["confirmed_by"])
        (shop.door,) = set(cluster.numbers) - {2, replica}
        cut_power(shop, replica)
        outdated_s = time.time()
        # In maintenance, the third node gets no new replica.
        shop.type(f"hivemind node maintenance {cluster.node(shop.door).name} --no-drain")
        count = shop.add_orders(10)
        shop.wait_archived()
        cut_power(shop, 2)
        cluster.restart_host(replica)
        cluster.wait_ready([replica])
        shop.type(f"hivemind node activate {cluster.node(shop.door).name}")
        shop.wait_for(lambda: shop.read("/volumes/data")["next_steps"], "the advice")
        assert "from the WAL archive of db" in recover(shop)
        assert shop.count_orders() == count

        def list_measured() -> list[dict[str, Any]]:
            return [each for each in shop.read("/kept-copies")["kept_copies"] if each["changed_at"]]

        (copy,) = shop.wait_for(list_measured, "the kept copy")
        shop.type("hivemind volume kept ls -n shop")
        assert datetime.fromisoformat(copy["changed_at"]).timestamp() < outdated_s
        assert copy["reason"] == "the volume got other data"


def test_an_unreplicated_database_is_restored_from_its_wal_archive_and_the_uploads_stay(tmp_path: Path) -> None:
    with open_shop(tmp_path, database_copies=1, uploads_node=3) as shop:
        shop.wait_archived()
        cut_power(shop, 2)
        shop.wait_for(lambda: shop.read("/volumes/data")["next_steps"], "the advice")
        assert "from the WAL archive of db" in recover(shop)
        assert (shop.count_orders(), list_uploads(shop)) == (50, ["later", "saved"])

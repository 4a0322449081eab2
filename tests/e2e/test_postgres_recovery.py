"""Tests that each recovery procedure advised by the product or a guide restores all archived rows.

A person takes a while between two commands. In that time, an empty database is archived and backed up like any other.
"""

import re
import shutil
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.archived_shop import Shop, find_commands, open_shop_lab, read_guide
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.garage import Garage, why_no_garage
from tests.support.leaders import wait_all_voting
from tests.support.postgres_images import why_missing

_MISSING = why_missing(15) or why_no_garage()
pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(_MISSING is not None, reason=_MISSING or ""),
]
PAUSE_S = 30.0
LATEST = "hivemind database restore db -n shop --to latest --replace"


def run_advised_commands(shop: Shop, commands: Iterable[str]) -> str:
    """Return what the last command prints."""
    printed = ""
    for command in commands:
        time.sleep(PAUSE_S)
        printed = shop.type(command)
    assert printed, "there was no command"
    return printed


def select_restores(text: str) -> list[str]:
    """Return the commands in a message that change the data."""
    return [each for each in find_commands(text) if re.search(" (restore|reset|promote|recover) ", each)]


def open_shop(shop: Shop) -> None:
    """Leave 20 orders in a dump and in a base backup. The dump is newer, and its schedule is the first by name."""
    shop.type("hivemind stack deploy")
    shop.add_orders(20)
    shop.schedule("nightly")
    shop.wait_archived()
    shop.schedule("dumps", "--dump postgres")
    shop.type("hivemind volume backup-schedule run dumps -n shop --wait")


def add_wal_only_orders(shop: Shop) -> int:
    """Add orders that only the WAL archive has, and return the number of all."""
    shop.wait_archived()
    count = shop.add_orders(30)
    shop.wait_archived()
    return count


@contextmanager
def without_its_node(shop: Shop) -> Iterator[None]:
    """Cut the power of the database's node. Afterwards, the machine returns with its outdated data."""
    cluster = shop.cluster
    lost = cluster.number_of(shop.read("/volumes/data")["node_id"])
    shop.door = min(set(cluster.numbers) - {lost})
    cluster.node(lost).host.pause("host")
    cluster.node(lost).host.cut_power(cluster.node(lost).data_dir)
    shop.wait_for(lambda: shop.read("/volumes/data")["status"] == "unreachable", "the loss")
    yield
    cluster.restart_host(lost)
    cluster.wait_ready(cluster.numbers)
    wait_all_voting(cluster)


def test_a_database_is_restored_after_a_node_is_lost(tmp_path: Path) -> None:
    with open_shop_lab(tmp_path, 3) as (lab, garage), LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        wait_all_voting(cluster)
        shop = Shop(cluster, garage, tmp_path / "home")
        open_shop(shop)
        assert "the WAL archive of schedule nightly restores it" in shop.attempt("hivemind stack survival shop").stdout

        count = add_wal_only_orders(shop)
        with without_its_node(shop):
            alert = shop.wait_for(lambda: select_restores(" ".join(shop.map_alerts().values())), "the advice")
            advices = [
                alert,
                select_restores(shop.type("hivemind status", fails=None)),
                select_restores(shop.type("hivemind volume info data -n shop")),
                select_restores(shop.type("hivemind app info db -n shop")),
                read_guide("emergencies", "### Unreplicated volume", "### If the node returns"),
                read_guide("postgres-recovery", "## Recovering from a lost node", "## Disaster recovery"),
            ]
            # They are one path, so one run proves all.
            assert [set(each) for each in advices] == [set(alert)] * len(advices)
            run_advised_commands(shop, [f"{each} --yes" for each in dict.fromkeys(alert)])
            assert shop.count_orders() == count

        # Who takes the path for databases without an archive is told of it, and gets the rest.
        count = add_wal_only_orders(shop)
        with without_its_node(shop):
            steps = read_guide("database-dumps", "The running database loads the dump", "Check the data before")
            start = "hivemind start web -n shop"
            printed = run_advised_commands(shop, steps)
            assert shop.count_orders() == 20
            shop.wait_archived()
            (history,) = set(re.findall(r"--history (\w+)", printed))
            assert f"is from history {history}" in shop.type(f"{LATEST} --dry-run")
            run_advised_commands(shop, [*dict.fromkeys(select_restores(printed)), start])
            assert shop.count_orders() == count

        count = add_wal_only_orders(shop)
        with without_its_node(shop):
            stop, restore = "hivemind stop db -n shop", "hivemind volume backup-schedule restore nightly -n shop"
            printed = run_advised_commands(shop, [stop, restore])
            run_advised_commands(shop, ["hivemind start db -n shop"])
            assert shop.count_orders() == count - 30
            shop.wait_archived()
            assert "may lack commits" in shop.type(LATEST, fails=True)
            run_advised_commands(shop, dict.fromkeys(select_restores(printed)))
            assert shop.count_orders() == count


def replace_machine(lab: Lab) -> None:
    """Replace the machine by a new one, which has only the image."""
    host = lab.host(1)
    host.kill_host()
    host.start_host()
    host.start_engine()
    for kind, options in (("container", "-aq"), ("volume", "-q")):
        if names := host.docker(kind, "ls", options).split():
            host.docker(kind, "rm", "-f", *names)


@contextmanager
def restore_state(lab: Lab, garage: Garage, lost: Shop, folder: Path, *, name: str = "") -> Iterator[tuple[Shop, str]]:
    """Yield the shop in a cluster from the backup of the state, and the command of `admin restore` for its data."""
    cluster = LabCluster(lab, data_dir=folder)
    cluster.admin_password, node = lost.cluster.admin_password, cluster.node(1)
    node.argv[node.argv.index("--name") + 1] = node.name = name or node.name
    printed = lost.type(
        f"hivemind admin restore cluster.backup --data-dir {node.data_dir} --key-from keys --name {node.name}"
    )
    (command,) = re.findall(r"the data of volume data .*\n +(hivemind .*)", printed)
    with cluster:
        yield Shop(cluster, garage, lost.home), command
        replace_machine(lab)


def test_a_database_is_restored_after_all_machines_are_lost(tmp_path: Path) -> None:
    with open_shop_lab(tmp_path, 1) as (lab, garage):
        with LabCluster(lab, data_dir=tmp_path / "first") as cluster:
            first = Shop(cluster, garage, tmp_path / "home")
            open_shop(first)
            first.type("hivemind admin backup cluster.backup")
            shutil.copytree(cluster.node(1).data_dir / "identity", first.home / "keys/identity")
            count = add_wal_only_orders(first)
            replace_machine(lab)

        with restore_state(lab, garage, first, tmp_path / "second") as (shop, command):
            run_advised_commands(shop, [command])
            assert shop.count_orders() == count
            count = add_wal_only_orders(shop)

        # The same backup of the state, which knows nothing of the second cluster, and a machine with the old name.
        with restore_state(lab, garage, first, tmp_path / "third", name=cluster.node(1).name) as (shop, _):
            alert = shop.wait_for(lambda: shop.map_alerts().get("volume-missing"), "the advice")
            run_advised_commands(shop, select_restores(alert)[:1])
            assert shop.count_orders() == count
            count = add_wal_only_orders(shop)

        with LabCluster(lab, data_dir=tmp_path / "fourth") as cluster:
            shop = Shop(cluster, garage, tmp_path / "home")
            deploy, schedule, *rest = read_guide("postgres-recovery", "## Disaster recovery", "## Histories")
            (shop.home / "passphrase.txt").write_text("wrong horse")
            assert select_restores(run_advised_commands(shop, [deploy, schedule]))[0] == LATEST
            shop.wait_archived()
            assert "passphrase cannot decrypt" in shop.type("hivemind database info db -n shop")
            (update,) = find_commands(refusal := shop.type(rest[0], fails=True))
            assert "passphrase cannot decrypt" in refusal
            (shop.home / "FILE").write_text("correct horse")
            run_advised_commands(shop, [update])
            shop.wait_archived()
            shop.type("hivemind database info db -n shop")
            ranges = shop.list_ranges()
            assert len({each["cluster_id"] for each in ranges}) == len({each["history"] for each in ranges}) == 4
            assert run_advised_commands(shop, rest).split() == [str(count)]

            # Any other history can be named.
            shop.type(f"hivemind database restore db -n shop --to latest --history {ranges[0]['history']}")
            assert shop.count_orders("db-restored") == 50

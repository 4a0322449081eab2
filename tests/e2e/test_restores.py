"""Tests stack restores with every kind of stack data, on Docker, btrfs, PostgreSQL and Garage."""

import json
import shlex

import httpx2

from tests.e2e.archived_shop import Shop, open_shop_lab
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.test_postgres_recovery import pytestmark as _needs
from tests.e2e.test_postgres_recovery import replace_machine
from tests.support.images import BUSYBOX_IMAGE
from tests.support.postgres_images import name_image

pytestmark = _needs
REPOSITORY = (
    "s3://backups/hive --s3-endpoint https://s3.example.com --s3-access-key-id ID --s3-secret-key-file key.txt"
    " --passphrase-file passphrase.txt"
)
COMPOSE = f"""
name: shop
services:
  db:
    image: {name_image(15)}
    environment: {{POSTGRES_PASSWORD: change-me}}
    volumes: ["data:/var/lib/postgresql/data"]
    x-hivemind: {{database: postgres}}
  plain:
    image: {name_image(15)}
    environment: {{POSTGRES_PASSWORD: change-me}}
    volumes: ["rows:/var/lib/postgresql/data"]
    healthcheck: {{test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, start_period: 60s}}
  web:
    build: web
    command: [httpd, -f, -p, "80", -h, /uploads]
    stop_grace_period: 1s
    secrets: [token]
    volumes: ["uploads:/uploads", /anonymous, "./theme:/theme", "./large:/large:ro"]
    x-hivemind:
      routes: [{{domain: shop.test, port: 80, tls: "off"}}]
secrets:
  token: {{file: token}}
volumes:
  data: {{x-hivemind: {{copies: COPIES, pooled: true}}}}
  rows: {{x-hivemind: {{copies: 1, pooled: false}}}}
  uploads: {{x-hivemind: {{copies: 1, pooled: false}}}}
"""
FILES = "/built /run/secrets/token /theme/v /large/v /uploads/v /anonymous/v"


def deploy_version(shop, version):
    """Deploy a version, and write its name to all data."""
    files = {
        "compose.yaml": COMPOSE.replace("COPIES", str(len(shop.cluster.nodes))),
        "web/Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCOPY v /built\n",
        "large/padding": "x" * 600_000,
    }
    for name, text in (files | dict.fromkeys(("web/v", "theme/v", "large/v", "token"), f"{version}\n")).items():
        (shop.home / name).parent.mkdir(exist_ok=True)
        (shop.home / name).write_text(text)
    shop.type("hivemind stack deploy")
    shop.type(f"hivemind exec web -n shop -- sh -c {shlex.quote(f'echo {version} | tee /uploads/v /anonymous/v')}")
    for app in ("db", "plain"):
        shop.query(f"DROP TABLE IF EXISTS v; CREATE TABLE v AS SELECT '{version}'::text", app)


def read_versions(shop):
    """Return the versions of the managed database, and of everything else."""
    files = shop.type(f"hivemind exec web -n shop -- cat {FILES}").split()
    return shop.query("TABLE v"), {*files, shop.query("TABLE v", "plain")}


def fetch_page(shop):
    url = f"http://{shop.cluster.node(1).address}/v"
    return httpx2.get(url, headers={"Host": "shop.test"}, timeout=30, trust_env=False).text.strip()


def back_up(shop):
    """Return the id of a point. No freeze is short enough, so the plain database is dumped."""
    shop.type("hivemind backup set shop --max-freeze 1ms")
    shop.type("hivemind backup run shop")
    point = json.loads(shop.attempt("hivemind backup ls -o json").stdout)[0]
    methods = {each["name"]: each["consistency"] for each in point["volumes"]}
    assert (methods["data"], methods["rows"]) == ("snapshot", "dump")
    return point["id"]


def test_a_replicated_stack_is_restored_in_place_and_undone(tmp_path):
    with open_shop_lab(tmp_path, 2) as (lab, garage), LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        shop = Shop(cluster, garage, tmp_path / "home")
        deploy_version(shop, "old")
        shop.type(f"hivemind backup init {REPOSITORY}")
        point = back_up(shop)
        deploy_version(shop, "new")

        def wait_for_stage(*stages):
            shop.wait_for(lambda: cluster.get(1, "/stacks/shop/restores/1")["status"] in stages, str(stages), 180)

        shop.type(f"hivemind backup restore shop --point {point} --detach")
        wait_for_stage("loading", "starting", "failed")
        shop.wait_for(lambda: "maintenance" in fetch_page(shop), "the closed domain")
        wait_for_stage("succeeded", "failed")
        assert fetch_page(shop) == "old", "the domain is open as soon as the restore has ended"
        assert "succeeded" in shop.type("hivemind backup restores shop")
        assert read_versions(shop) == ("old", {"old"})
        shop.wait_for(lambda: shop.read("/databases/db")["protection"] == "synchronous", "the replica")

        shop.type("hivemind backup undo shop")
        assert fetch_page(shop) == "new"
        assert read_versions(shop) == ("new", {"new"})
        shop.wait_for(lambda: shop.read("/databases/db")["protection"] == "synchronous", "the replica")
        assert not {"copy-kept", "volume-missing", "part-failing"} & shop.map_alerts().keys()


def test_another_cluster_gets_the_stack_with_its_last_commits(tmp_path):
    with open_shop_lab(tmp_path, 1) as (lab, garage):
        with LabCluster(lab, data_dir=tmp_path / "first") as cluster:
            shop = Shop(cluster, garage, tmp_path / "home")
            deploy_version(shop, "old")
            shop.type(f"hivemind backup init {REPOSITORY}")
            shop.wait_archived()
            point = back_up(shop)
            shop.query("UPDATE v SET text = 'latest'")
            shop.wait_archived()
            replace_machine(lab)

        with LabCluster(lab, data_dir=tmp_path / "second") as cluster:
            shop = Shop(cluster, garage, tmp_path / "home")
            assert "has all commits up to" in shop.type(f"hivemind backup restore shop --from {REPOSITORY}")
            assert read_versions(shop) == ("latest", {"old"})
            shop.type(f"hivemind backup restore shop --point {point} --from {REPOSITORY}")
            assert read_versions(shop) == ("old", {"old"})
            # A restored stack takes the next deploy like any other.
            deploy_version(shop, "new")
            assert read_versions(shop) == ("new", {"new"})

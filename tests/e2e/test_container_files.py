"""Tests a database run like its official image: non-root, with a read-only root and a volume per replica."""

from typing import Any

import pytest

from runtime import labels
from scripts.drill.postgres import Connection, Refused
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.postgres import DATA, POSTGRES_IMAGE, find_postgres, postgres_archive
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 15433
CERTIFICATES = "/run/certificates"
"""On the second host only: /run is a host's own."""
START = """
[ -s $PGDATA/PG_VERSION ] || initdb -U postgres --auth=trust --locale=C -E UTF8 --no-sync || exit 1
echo 'host all all all trust' >> $PGDATA/pg_hba.conf
exec postgres -h '*' -k /run/postgresql -c ssl_ca_file=/certificates/ca.pem
"""


def make_database_spec(**more: Any) -> dict[str, Any]:
    return {
        "name": "db",
        "image": POSTGRES_IMAGE,
        "command": ["/bin/sh", "-c", START],
        "user": "999:999",
        "fs_group": 4000,
        "read_only": True,
        "env": {"PGDATA": "/data/pgdata"},
        "ports": [{"container_port": 5432, "host_port": PORT}],
        "volumes": [{"name": "data", "mount_path": "/data", "per_replica": True}],
        "scratch": [{"mount_path": "/tmp", "memory": True, "size": "16M"}, {"mount_path": "/run/postgresql"}],
        "binds": [{"host_path": CERTIFICATES, "mount_path": "/certificates", "read_only": True}],
        **more,
    }


def test_a_database_keeps_its_rows(cluster: LabCluster) -> None:
    """It runs on the node that has its certificates. It finds its volume again after a restart of the engine, and after
    the app was deleted and deployed again.
    """
    server = find_postgres()
    if server is None:
        pytest.skip("PostgreSQL is not installed (Debian: apt-get install postgresql)")
    host = cluster.node(2).host
    host.engine.load_image(postgres_archive(server))
    cluster.post(1, "/deploy", make_database_spec())
    reason = f"no node fits: 3 nodes without {CERTIFICATES}"
    wait_until(lambda: [each["message"] for each in cluster.containers(1, "db")] == [reason], 60, reason)
    host.exec("mkdir", CERTIFICATES)
    cluster.wait_running(1, "db", 1, on=[2])

    def query(text: str) -> list[str]:
        connection = Connection(cluster.node(3).address, PORT)
        try:
            return connection.query(text)
        finally:
            connection.close()

    def rows() -> list[str]:
        return query("SELECT n FROM numbers")

    refusals = (*NOT_YET, OSError, Refused)
    wait_until(
        lambda: query("CREATE TABLE IF NOT EXISTS numbers AS SELECT 42 AS n") == [], 60, "the server", errors=refusals
    )
    host.stop_engine()
    host.start_engine()
    wait_until(lambda: rows() == ["42"], 60, "its row after the engine's restart", errors=refusals)
    cluster.delete(1, "/apps/db")
    cluster.wait_no_containers("db")
    scratch = ("volume", "ls", "-q", "--filter", f"label={labels.SCRATCH}")
    wait_until(lambda: host.docker(*scratch) == "", 60, "the end of its scratch directories")
    cluster.post(3, "/deploy", make_database_spec())
    wait_until(lambda: rows() == ["42"], 60, "its row in the new app", errors=refusals)
    volumes = cluster.get(1, "/volumes", consistent="true")["volumes"]
    # Nothing is mounted at the image's VOLUME, so each of the two apps got an anonymous volume there.
    anonymous = [each for each in volumes if each["labels"].get("hivemind.anonymous.path") == DATA]
    assert sorted(len(each["used_by"]) for each in anonymous) == [0, 1]
    (volume,) = (each for each in volumes if each not in anonymous)
    assert (volume["name"], volume["node_id"], len(volume["used_by"])) == ("data-1", cluster.node(2).name, 1)

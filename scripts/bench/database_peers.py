"""What people run in place of Hivemind's databases, on the hosts of a site: Patroni, and a synchronous standby."""

import json
import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from scripts.drill.database import Database
from scripts.drill.postgres import Connection
from scripts.drill.writers import Session
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site
from tests.lab.host import Host
from tests.support.postgres_images import find_bin
from tests.support.waiting import wait_until

PATRONI_LOOP_S = 10.0
"""How often Patroni renews the leader's key by default."""
_PORT = 5432
_STREAMING = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'"


class Patroni:
    """Debian's Patroni, etcd and PostgreSQL on each host. Timeouts and replication, which is asynchronous, are the
    defaults. The processes end with their hosts.

    Attributes:
        database: a client for the drill's tables; it is never deployed.
    """

    def __init__(self, site: Site, major: int) -> None:
        self.database = Database(site.call, image="", port=_PORT)
        self._lab = site.cluster.lab
        self._major = major

    def start(self, number: int) -> None:
        """Start etcd and Patroni on a host. Its database begins empty, since a former primary cannot always follow
        the new one without pg_rewind, which is off by default."""
        host = self._lab.host(number)
        folder = host.folder / "patroni"
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        shutil.chown(folder, "postgres", "postgres")
        (folder / "patroni.yml").write_text(json.dumps(self._configure(host, folder)))
        # The hosts share this machine's, where a killed server would leave its files.
        host.exec("mount", "-t", "tmpfs", "shm", "/dev/shm")
        members = ",".join(f"{each.name}=http://{each.address}:2380" for each in self._lab.hosts)
        peers, clients = f"http://{host.address}:2380", f"http://{host.address}:2379"
        host.popen(
            [
                *("etcd", "--name", host.name, "--data-dir", str(host.folder / "etcd"), "--initial-cluster", members),
                *("--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers),
                *("--listen-client-urls", clients, "--advertise-client-urls", clients),
            ]
        )
        as_postgres = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")
        host.popen([*as_postgres, "patroni", str(folder / "patroni.yml")], {"HOME": str(folder)}, log=folder / "log")

    def wait_primary(self) -> int:
        """Wait until all other hosts stream from one, and return that one."""

        def find() -> int | None:
            followed = (host for host in self._lab.hosts if len(self.database.query(host.address, _STREAMING)) == 2)
            return next((host.number for host in followed), None)

        def describe() -> str:
            logs = ((host.folder / "patroni/log").read_text()[-600:] for host in self._lab.hosts)
            return "Patroni's primary with two replicas:\n" + "\n".join(logs)

        return wait_until(find, WAIT_S, describe, poll_s=0.5, errors=NOT_YET) or 0

    def connect(self, host: Host, node: str) -> Session:
        """Return a session with the server of a host, whose rows count as those of `node`. Replicas refuse them."""
        return _Named(self.database.connect(host.address), node)

    def _configure(self, host: Host, folder: Path) -> dict[str, object]:
        password = self.database.password
        return {
            "scope": "bench",
            "name": host.name,
            "restapi": {"listen": f"{host.address}:8008", "connect_address": f"{host.address}:8008"},
            "etcd3": {"hosts": [f"{each.address}:2379" for each in self._lab.hosts]},
            "bootstrap": {"dcs": {}, "initdb": ["data-checksums", {"locale": "C"}, {"encoding": "UTF8"}]},
            "postgresql": {
                "listen": f"{host.address}:{_PORT}",
                "connect_address": f"{host.address}:{_PORT}",
                "bin_dir": str(find_bin(self._major)),
                "data_dir": str(folder / "data"),
                "pgpass": str(folder / "pgpass"),
                "parameters": {"unix_socket_directories": str(folder)},
                "pg_hba": [f"host {what} all samenet scram-sha-256" for what in ("all", "replication")],
                "authentication": {
                    "superuser": {"username": "postgres", "password": password},
                    "replication": {"username": "replicator", "password": password},
                },
            },
            # The device would be this machine's, and restart it after a power cut in the lab.
            "watchdog": {"mode": "off"},
        }


@dataclass(frozen=True)
class _Named:
    """Patroni gives all servers the same `cluster_name`, by which the drill tells them apart."""

    session: Session
    node: str

    def insert(self, number: int) -> str:
        self.session.insert(number)
        return self.node

    def close(self) -> None:
        self.session.close()


class StandbyPair:
    """Two containers of an image, on Docker's own volumes and in their hosts' networks. The primary confirms a commit
    once the standby has flushed it. They end with their hosts."""

    def __init__(self, site: Site, image: str, *, primary: int, standby: int) -> None:
        self._site = site
        self._image = image
        self._primary, self._standby = site.cluster.lab.host(primary), site.cluster.lab.host(standby)

    def start(self) -> None:
        # Only the lab and this machine reach the hosts.
        variables = ("--env=POSTGRES_HOST_AUTH_METHOD=trust", "--env=POSTGRES_INITDB_ARGS=--data-checksums")
        run = ("run", "--detach", "--network=host", "--name=peer", "--user=postgres")
        self._primary.docker(*run, *variables, self._image)
        wait_until(lambda: self._query("SELECT 1"), WAIT_S, "the primary", poll_s=0.3, errors=NOT_YET)
        rule = f"host replication postgres {self._standby.address}/32 trust"
        self._primary.docker("exec", "peer", "sh", "-c", f'echo {rule} >>"$PGDATA/pg_hba.conf"')
        self._query("ALTER SYSTEM SET synchronous_standby_names = 'peer'")
        self._query("SELECT pg_reload_conf()")
        source = f"host={self._primary.address} user=postgres application_name=peer"
        backup = f"pg_basebackup -d '{source}' -D \"$PGDATA\" --checkpoint=fast -R --create-slot --slot=peer"
        self._standby.docker(*run, self._image, "sh", "-c", f"{backup} && exec docker-entrypoint.sh postgres")
        self.wait_caught_up()

    def find_root(self) -> Path:
        """Return the root directory of the primary's container, as this process reaches it."""
        pid = self._primary.engine.call("GET", "/containers/peer/json")["State"]["Pid"]
        return self._site.reach(self._primary.number, Path(f"/proc/{pid}/root"))

    def is_synchronous(self) -> bool:
        return self._query(_STREAMING) == ["sync"]

    def wait_caught_up(self) -> None:
        query = f"{_STREAMING} AND replay_lsn >= pg_current_wal_flush_lsn()"

        def describe() -> str:
            return "the standby: " + repr(self._standby.engine.request("GET", "/containers/peer/logs?stderr=1&tail=9"))

        wait_until(lambda: self._query(query) == ["sync"], WAIT_S, describe, poll_s=0.3)

    def _query(self, text: str) -> list[str]:
        with closing(Connection(self._primary.address, _PORT, timeout_s=WAIT_S)) as connection:
            return connection.query(text)

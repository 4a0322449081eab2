"""An ordinary site on three hosts, judged only by what its visitors get.

nginx answers a domain at a floating address, and asks an API with a replica on each node. Each commits to PostgreSQL
five times a second over one connection with libpq's defaults, and answers with the time of its last commit. A second
connection only waits. Redis has an anonymous volume, and nginx a folder with a photo.
"""

import itertools
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil

from scripts.drill.database import Database
from scripts.drill.postgres import Connection
from scripts.drill.writers import Writers
from tests.e2e.copied_databases import NOT_YET, enter_netns
from tests.e2e.floating_site import DOMAIN, Client, FloatingSite, fetch, open_floating_site
from tests.support.program_images import nginx_archive, postgres_archive, redis_archive
from tests.support.waiting import wait_until

WAIT_S = 180.0
_PASSWORD = "long-enough-for-a-test"
_COMPOSE = f"""
services:
  web:
    image: nginx:local
    restart: unless-stopped
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro", "./site:/site:ro"]
    depends_on: [api]
    x-hivemind: {{routes: ["http://{DOMAIN}=80"]}}
  api:
    image: postgres:official
    entrypoint: [sh, /api.sh]
    stop_grace_period: 1s
    deploy: {{mode: global}}
    environment: {{PGHOST: db, PGUSER: postgres, PGPASSWORD: {_PASSWORD}}}
    volumes: ["./api.sh:/api.sh:ro"]
    tmpfs: [/var/lib/postgresql/data]
    expose: ["8000"]
    depends_on: {{db: {{condition: service_healthy}}}}
  db:
    image: postgres:official
    restart: unless-stopped
    environment: {{POSTGRES_PASSWORD: {_PASSWORD}}}
    volumes: ["data:/var/lib/postgresql/data"]
    ports: ["5432:5432"]
    mem_reservation: "{psutil.virtual_memory().total // 2}"
    healthcheck: {{test: [CMD, pg_isready, -h, 127.0.0.1], interval: 5s, retries: 5}}
  cache:
    image: redis:local
volumes:
  data:
    x-hivemind: {{copies: 2}}
"""
_NGINX = """
user nginx;
events {}
http { server { listen 80; location / { proxy_pass http://api:8000; } location /photo { root /site; }
  location /slowly { alias /site/photo; limit_rate_after 10k; limit_rate 100; } } }
"""
_PHOTO = "pixels" * 150_000
_API = """
# All values have one length, because httpd may take the length from one version of a file, and the text from the next.
publish() { while read -r value; do printf '%20s' "$value" > ".$1" && mv ".$1" "$1"; done; }
mkdir -p /tmp/www && cd /tmp/www && echo 0 | publish committed && echo 0 | publish woken
psql -qc 'CREATE TABLE IF NOT EXISTS visits (at float8)'
insert='INSERT INTO visits VALUES (extract(epoch FROM clock_timestamp())) RETURNING at;'
while :; do
  while echo "$insert"; do sleep 0.2; done | psql -qAt -v ON_ERROR_STOP=1 | publish committed
  sleep 0.2
done &
while :; do
  psql -qAt -c 'SELECT 1' -c 'SELECT pg_sleep(86400)' | grep -q . && date +%s | publish woken
  sleep 1
done &
exec httpd -f -p 8000
"""


@contextmanager
def open_visited_site(folder: Path, *, is_managed: bool = False) -> Iterator[VisitedSite]:
    """With `is_managed`, the database has `database: postgres`, and `wait_repaired` finds none of its rows lost."""
    clients = ["psql", "pg_isready", *["pg_receivewal"] * is_managed]
    images = [nginx_archive(), redis_archive(is_older=True), postgres_archive(clients=clients)]
    compose = (
        _COMPOSE.replace("\n  db:\n", "\n  db:\n    x-hivemind: {database: postgres}\n") if is_managed else _COMPOSE
    )
    with open_floating_site(folder / "cluster", hosts=3, images=images, options=["--pool-max-size", "2Gi"]) as site:
        (folder / "site").mkdir()
        files = {"compose.yaml": compose, "nginx.conf": _NGINX, "api.sh": _API, "site/photo": _PHOTO}
        for name, text in files.items():
            (folder / name).write_text(text)
        site.create_address(site.address4)
        done = site.cluster.cli(1, "stack", "deploy", "shop", "-f", str(folder / "compose.yaml"), timeout_s=300)
        assert done.returncode == 0, done.stdout + done.stderr
        visited = VisitedSite(site)
        visited.wait_protected()
        with visited.keep_ledger() if is_managed else nullcontext():
            yield visited


class VisitedSite:
    """Times are Unix seconds, since all hosts have this machine's clock.

    Attributes:
        later: the ends of faults that need the API, for when all machines are back.
    """

    def __init__(self, hosts: FloatingSite) -> None:
        self.hosts = hosts
        self.cluster = hosts.cluster
        self.later: list[Callable[[], None]] = []
        self._ledger: tuple[Database, Writers] | None = None

    @contextmanager
    def keep_ledger(self) -> Iterator[None]:
        """Write numbered rows through the published port of each node."""
        database = Database(self.hosts.call, image="", port=5432)
        database.password = _PASSWORD
        database.create_tables(self.hosts.address)
        with Writers(partial(database.connect, node.address) for node in self.cluster.nodes) as writers:
            self._ledger = database, writers
            yield

    def write(self, method: str, path: str, body: dict[str, Any] | None = None) -> None:
        wait_until(lambda: [self.hosts.call(method, path, body)], WAIT_S, f"{method} {path}", errors=NOT_YET)

    def accepts_commits(self, number: int) -> bool:
        """Return whether the database acknowledges a commit at the published port of a node."""
        try:
            with closing(Connection(self.cluster.node(number).address, 5432, password=_PASSWORD, timeout_s=2)) as one:
                one.query("INSERT INTO visits VALUES (0)")
        except (OSError, *NOT_YET):
            return False
        return True

    def read_status(self) -> str:
        """Return the first word of `hivemind status`."""
        return self.hosts.call("GET", "/health")["status"]

    def wait_repaired(self) -> None:
        """Wait until the site is as it was before all faults, which must have ended."""
        while self.later:
            self.later.pop()()
        self.hosts.wait_all_nodes_ready()
        self.wait_protected()
        wait_until(
            self._is_healthy, WAIT_S, lambda: str([self.hosts.call("GET", path) for path in ("/health", "/alerts")])
        )
        assert fetch(self.hosts.address4, 80, "/photo") == _PHOTO
        if self._ledger is not None:
            database, writers = self._ledger
            acknowledged = {ack.number for ack in list(writers.acks)}
            assert acknowledged
            assert not acknowledged - database.read_numbers(self.hosts.address)

    def _is_healthy(self) -> bool:
        # Only a person ends the alert about a disk that was put back.
        for alert in self.hosts.call("GET", "/alerts")["alerts"]:
            if alert["kind"] == "disk-reverted":
                self.write("POST", f"/alerts/{alert['id']}/acknowledge", {})
        return self.read_status() == "healthy"

    def read_replication(self) -> dict[str, Any]:
        return self.hosts.call("GET", "/volumes/data?namespace=shop")["replication"] or {}

    def list_containers(self) -> list[dict[str, Any]]:
        return self.hosts.call("GET", "/containers?namespace=shop")["containers"]

    def map_engine_ids(self) -> dict[str, tuple[str, str]]:
        """Return the engine's id and the start of each container, by its name."""
        return {each["name"]: (each["engine_id"], each["started_at"]) for each in self.list_containers()}

    def find_node(self, service: str) -> int:
        return self.cluster.number_of(
            next(each for each in self.list_containers() if each["app"] == service)["node_id"]
        )

    def read_keepalived_logs(self) -> str:
        hosts = (self.cluster.node(each).host for each in self.cluster.numbers if each not in self.hosts.away)
        return "\n".join(
            host.exec("sh", "-c", "tail -n 25 /run/hivemind*/*/keepalived.log", check=False) for host in hosts
        )

    def describe(self) -> str:
        states = [(each["id"], each["node_id"], each["status"], each["message"]) for each in self.list_containers()]
        return f"the site, with the containers {states} and the copies {self.read_replication()}"

    def describe_clients(self) -> str:
        """Return the API's files and connections on each node, and what its kernel knows of them."""
        lines = []
        for each in self.list_containers():
            if each["app"] == "api":
                host = self.cluster.node(self.cluster.number_of(each["node_id"])).host
                script = "date +%s; grep . /tmp/www/*; grep :1538 /proc/net/tcp"
                lines += [each["node_id"], host.docker("exec", each["engine_id"], "sh", "-c", script, check=False)]
                lines += [host.exec("grep", "dport=5432", "/proc/net/nf_conntrack", check=False)]
        return "\n".join(lines)

    def wait_idle_clients_reset(self, since_s: float, *, but: int = 0) -> None:
        """Wait until the API's clients that only wait have had an error since that Unix time."""
        wait_until(lambda: self.read("woken", but=but) >= int(since_s), 30, self.describe_clients, errors=NOT_YET)

    def wait_protected(self) -> None:
        """Wait until each service has one running container, the database has its copy, and visitors are served."""

        def is_protected() -> bool:
            found = self.read_replication()
            is_copied = found and found["ready"] == len(found["copies"]) == 2 and found["auto_failover"]
            containers = self.list_containers()
            # The database's name leads to it at once, but its published port only when its check has passed.
            is_checked = all(each["health"]["status"] == "healthy" for each in containers if each["app"] == "db")
            is_running = [each["status"] for each in containers] == ["running"] * 6
            return is_copied and not found["move"] and is_running and is_checked

        wait_until(is_protected, WAIT_S, self.describe, poll_s=0.5, errors=NOT_YET)
        self.wait_commit(time.time())

    def read(self, name: str, *, but: int = 0) -> float:
        """Return the least value of a file among the API's replicas on the nodes that are neither away nor `but`."""
        running = (each for each in self.list_containers() if (each["app"], each["status"]) == ("api", "running"))
        numbers = {self.cluster.number_of(each["node_id"]): each["ip_address"] or "" for each in running}
        values = (
            self._fetch_on(n, address, name) for n, address in numbers.items() if n not in (*self.hosts.away, but)
        )
        return min(values, default=0.0)

    def _fetch_on(self, number: int, address: str, name: str) -> float:
        if not address:
            return 0.0
        with ThreadPoolExecutor(1, "", enter_netns, (self.cluster.lab.switch.netns(number),)) as thread:
            return float(thread.submit(fetch, address, 8000, f"/{name}", 1).result())

    def wait_commit(self, after_s: float) -> float:
        """Wait until each replica of the API has committed after `after_s`, and visitors see that.

        Return the seconds that this took.
        """

        def has_committed() -> bool:
            return float(fetch(self.hosts.address4, 80, "/committed", 1)) > after_s < self.read("committed")

        wait_until(
            has_committed,
            WAIT_S,
            lambda: f"{self.describe()}\n{self.describe_clients()}",
            poll_s=0.2,
            errors=(OSError, *NOT_YET),
        )
        return time.time() - after_s

    @contextmanager
    def visit(self, address: str = "") -> Iterator[Client]:
        with Client(address or self.hosts.address4, 80, "/committed", interval_s=0.1) as client:
            yield client

    @contextmanager
    def wait_outside(self, address: str) -> Iterator[list[float]]:
        """Keep a query open through the published port. The list gets the time at which it ends with an error."""
        ended: list[float] = []

        def wait() -> None:
            try:
                connection.query("SELECT pg_sleep(86400)")
            except (OSError, *NOT_YET):
                ended.append(time.time())

        with closing(Connection(address, 5432, password=_PASSWORD, timeout_s=WAIT_S)) as connection:
            threading.Thread(target=wait, daemon=True).start()
            yield ended


@contextmanager
def download_slowly(address: str) -> Iterator[list[float]]:
    """Keep a request to the domain open. The list gets the time at which it ends."""
    ended: list[float] = []

    def wait() -> None:
        with suppress(OSError):
            while connection.recv(1000):
                pass
        ended.append(time.time())

    with socket.create_connection((address, 80), WAIT_S) as connection:
        connection.sendall(f"GET /slowly HTTP/1.1\r\nHost: {DOMAIN}\r\n\r\n".encode())
        threading.Thread(target=wait, daemon=True).start()
        yield ended


def measure_longest_gap(client: Client) -> float:
    """Return the longest time between two commits that the visitors have seen."""
    commits = sorted({float(each.text) for each in client.requests if each.text} - {0.0})
    return max(later - earlier for earlier, later in itertools.pairwise(commits))

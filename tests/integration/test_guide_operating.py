"""Tests the commands of the guides on operating a cluster: a public server, machines, alerts and users."""

import re
import threading
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.hivemind.manual.followed import NOT_TYPED, pages
from tests.hivemind.manual.reader import Reader
from tests.integration.test_manual import IMAGES, external_servers, three
from tests.support.cluster import Cluster

__all__ = ["external_servers", "three"]
UNTYPED = {
    **NOT_TYPED,
    "hivemind node reboot": "tests/e2e/test_reboots.py has machines that can reboot",
    "hivemind totp enable": "tests/integration/test_second_factor.py has an authenticator app",
    "hivemind user password admin": "the reader could not log in again; the guide also sets another user's password",
}
OWN_CA = "hivemind admin config set domains.acme_directory cluster"
"""Otherwise the nodes would ask Let's Encrypt."""
BOT_TOKEN = "123456:token"


class Services(ThreadingHTTPServer):
    """Stands in for ntfy, Telegram, Discord and a monitor, and notes the paths that were requested."""

    def __init__(self) -> None:
        paths = self.paths = set[str]()

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers["Content-Length"] or 0))
                paths.add(self.path)
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def do_POST(self) -> None:
                self.do_GET()

            def log_message(self, format: str, *args: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        url = f"http://127.0.0.1:{self.server_port}"
        self.words = {
            "ntfy: {topic: ops-x7k2": f'ntfy: {{url: "{url}/ntfy", topic: ops-x7k2',
            "telegram: {secret: bot-token": f'telegram: {{url: "{url}/telegram", secret: bot-token',
            "BOT_TOKEN": BOT_TOKEN,
            "WEBHOOK_URL": f"{url}/chat",
            "PING_URL": f"{url}/ping",
        }


@pytest.fixture(scope="module")
def services() -> Iterator[Services]:
    with Services() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def reader(
    external_servers: Mapping[str, str], three: Cluster, services: Services, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Reader]:
    words = {**external_servers, **IMAGES, **services.words}
    reader = Reader(three, tmp_path_factory.mktemp("reader"), words, untyped=UNTYPED)
    yield reader
    reader.clean_up()


def test_the_public_server_guide_works(reader: Reader) -> None:
    reader.follow(*pages(["public-server"]), OWN_CA)


def test_the_running_machines_guide_works(reader: Reader) -> None:
    reader.follow(*pages(["running-machines"]), "hivemind run --name web -n shop --replicas 3 nginx")


@pytest.mark.guarantee
def test_each_receiver_gets_its_test_message(reader: Reader, services: Services) -> None:
    (page,) = pages(["getting-alerts"])
    # Without its word, such a receiver would have the URL of the real service.
    assert set(re.findall(r"\b(?:ntfy|telegram):[^,}]*", page.read_text())) <= set(services.words)
    reader.follow(page)
    assert services.paths == {"/ntfy", f"/telegram/bot{BOT_TOKEN}/sendMessage", "/chat", "/ping"}


def test_users_are_added_and_removed(reader: Reader) -> None:
    reader.follow(*pages(["people"]), f"{OWN_CA}; hivemind admin config set domains.api hive.example.com")

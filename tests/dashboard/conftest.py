"""One cluster for all tests of the dashboard, and a browser for each module."""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import pytest
from playwright.sync_api import Browser, BrowserContext, Page

from tests.support.browser import chromium, collect_page_errors, load, logged_in
from tests.support.cluster import Cluster
from tests.support.templates import replace_public_sources
from tests.support.waiting import wait_until

Window = tuple[BrowserContext, list[str]]
"""A window with storage of its own, and the errors that its pages have reported."""
MARKUP = "<img src=x onerror=alert(1)>"
"""Text of a user that must not become an element."""
SOURCE = {
    "broken.yaml": "# slogan: Has no services\nservices: [",
    "who.yaml": f"""# documentation: javascript:alert(1)
# slogan: Says who asks {MARKUP}
# category: tools
services:
  web:
    image: hivemind/whoami
    environment:
      - ADMIN_PASSWORD=$SERVICE_PASSWORD_ADMIN
      - GREETING=${{GREETING:?}}
      - SERVICE_URL_WHO_8080
    ports: ["22222:22"]
    volumes: ["data:/data"]
""",
}
"""The cluster's templates."""


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(data_dir=tmp_path_factory.mktemp("dashboard")) as made:
        replace_public_sources(made, "team", SOURCE)
        web = {"name": "web", "image": "hivemind/whoami", "replicas": 2, "env": {"GREETING": MARKUP}}
        crash = {"name": "crash", "image": "busybox", "command": ["sh", "-c", f"echo '{MARKUP}'; exit 3"]}
        with made.client(1) as client:
            for body in (web, crash):
                client.post("/api/deploy", json=body).raise_for_status()
            wait_until(lambda: client.get("/api/apps/web").json()["data"]["running_replicas"] == 2, 30)
        yield made


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """Ends with its module: until then, no other test of the process could run an event loop of asyncio."""
    with chromium() as made:
        yield made


@pytest.fixture(scope="module")
def windows(cluster: Cluster, browser: Browser) -> Callable[[int], Window]:
    """The window of the admin at a node. Its tests share the login, and the files that the browser has loaded."""

    @cache
    def window(node: int) -> Window:
        context = logged_in(browser, cluster, node=node)
        return context, collect_page_errors(context)

    return window


@pytest.fixture
def open_page(cluster: Cluster, browser: Browser, windows: Callable[[int], Window]) -> Iterator[Callable[..., Page]]:
    """`open_page(path, node=1, user=("admin", …), alone=False, prepare=…, **context)`: a page after the login.

    It has a window of its own if it is `alone`, for another user or with other settings. `prepare` gets the page before
    it loads. The test fails if a page reports an error.
    """
    own: list[Window] = []
    shared: list[tuple[Page, list[str]]] = []

    def open_page(
        path: str = "",
        *,
        node: int = 1,
        user: tuple[str, str] | None = None,
        alone: bool = False,
        prepare: Callable[[Page], object] = lambda page: None,
        **settings: Any,
    ) -> Page:
        if alone or user or settings:
            context = logged_in(browser, cluster, node=node, user=user, **settings)
            own.append((context, collect_page_errors(context)))
            page = context.new_page()
        else:
            context, errors = windows(node)
            errors.clear()
            page = context.new_page()
            shared.append((page, errors))
        prepare(page)
        load(page, f"{cluster.node(node).url}/{path}")
        return page

    yield open_page
    # Tests of refusals and dead nodes cause failed requests, which browsers report, too.
    expected = ("Failed to load resource", "WebSocket connection to")
    reported = [error for _, errors in (*own, *shared) for error in errors if not error.startswith(expected)]
    for context, _ in own:
        context.close()
    for page, _ in shared:
        page.close()
    assert not reported

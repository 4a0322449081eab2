"""Tests the dashboard with late responses and with concurrent changes by other users."""

import json
import re
from typing import Any

import pytest
from playwright.sync_api import Page, WebSocketRoute, expect

from tests.support.browser import open_from_menu

pytestmark = pytest.mark.browser


class HeldResponses:
    """Holds the responses to requests that match a pattern, such as "POST /scale", until `release_responses`."""

    def __init__(self, request: str) -> None:
        self.request = request
        self._ids: set[int] = set()
        self._answers: list[str | bytes] = []

    def route(self, page: Page) -> None:
        page.route_web_socket(re.compile("/api/requests"), self._serve)

    def _serve(self, socket: WebSocketRoute) -> None:
        self._socket, node = socket, socket.connect_to_server()

        def ask(text: str | bytes) -> None:
            message = json.loads(text)
            if self.request and re.match(self.request, f"{message.get('method')} {message.get('path')}"):
                self._ids.add(message["id"])
            node.send(text)

        def answer(text: str | bytes) -> None:
            if json.loads(text).get("id") in self._ids:
                self._answers.append(text)
            else:
                socket.send(text)

        socket.on_message(ask)
        node.on_message(answer)

    def close(self, code: int) -> None:
        """Closes the page's connection."""
        self._socket.close(code=code)

    def release_responses(self, page: Page, then: str = "") -> None:
        """Sends the answers to the page once they are there. `then`: the requests whose answers are kept next."""
        while not self._answers:
            page.wait_for_timeout(20)
        for answer in self._answers:
            self._socket.send(answer)
        self.request = then
        self._ids.clear()
        self._answers.clear()


def test_a_late_plan_is_not_shown_for_a_changed_form(open_page: Any) -> None:
    held = HeldResponses(r"POST /deploy\?dry_run")
    page = open_page("deploy", prepare=held.route)
    page.get_by_label("Name", exact=True).fill("late")
    page.get_by_label("Image", exact=True).fill("hivemind/whoami")
    show = page.get_by_role("button", name="Show the plan")
    show.click()
    page.get_by_label("Environment").fill("SAFE=1")
    held.release_responses(page, then="PUT /stacks/staging")
    expect(show).to_be_enabled()

    page.get_by_role("link", name="Compose file").click()
    name = page.get_by_role("textbox", name="Stack")
    name.fill("staging")
    page.get_by_label("File", exact=True).fill("services:\n  web: {image: hivemind/whoami}\n")
    show.click()
    name.fill("production")
    held.release_responses(page)
    expect(show).to_be_enabled()


def test_late_responses_do_not_disturb_the_user(open_page: Any) -> None:
    held = HeldResponses("POST /deploy$")
    page = open_page("deploy", prepare=held.route)
    page.get_by_label("Name", exact=True).fill("slow")
    page.get_by_label("Image", exact=True).fill("hivemind/whoami")
    page.get_by_role("button", name="Show the plan").click()
    page.get_by_role("button", name="Deploy", exact=True).click()
    open_from_menu(page, "Services")
    held.release_responses(page, then="POST /scale")
    expect(page.get_by_text("Deploying slow")).to_be_visible()
    expect(page.get_by_role("heading", name="Services")).to_be_visible()

    page.get_by_role("link", name="slow").click()
    page.get_by_role("button", name="Scale").click()
    page.get_by_role("spinbutton", name="Replicas").fill("999999")
    page.get_by_role("dialog").get_by_role("button", name="Scale").click()
    # The answer comes between the key and the event that tells the page of it.
    page.evaluate("document.addEventListener('close', (event) => event.stopPropagation(), true)")
    page.keyboard.press("Escape")
    held.release_responses(page)
    expect(page.locator(".notes")).to_contain_text("<= 100000")


def test_a_dialog_closes_with_its_page(open_page: Any, cluster: Any) -> None:
    """Pages about rows of the same name in different namespaces have the same path."""
    with cluster.client(1) as client:
        for namespace in ("staging", "production"):
            secret = {"name": "pay", "namespace": namespace, "value": "x"}
            client.post("/api/security/secrets/create", json=secret).raise_for_status()
    held = HeldResponses(r"GET /security/secrets\?")
    page = open_page("secrets/pay?namespace=production", prepare=held.route)
    delete = page.get_by_role("button", name="Delete")
    expect(delete).to_be_visible()
    page.keyboard.press("Control+k")
    page.keyboard.type("pay")
    expect(page.get_by_role("dialog").get_by_text("Loading…")).to_be_visible()
    held.release_responses(page)
    page.get_by_role("option", name="in staging").click()
    page.wait_for_url("**/secrets/pay?namespace=staging")
    delete.click()
    page.go_back()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_the_dialog_of_a_row_stays_open_when_rows_above_it_change(open_page: Any, cluster: Any) -> None:
    with cluster.client(1) as client:
        above, below = (
            client.post("/api/users", json={"username": name, "password": "a long password"}).json()["data"]["id"]
            for name in ("rowan", "rowena")
        )
        page = open_page("users")
        page.get_by_role("button", name="User", exact=True).click()
        page.get_by_role("row", name="rowena").get_by_role("button", name="Password").click()
        password = page.get_by_role("dialog").get_by_label("New password")
        password.fill("half typed")
        client.delete(f"/api/users/{above}").raise_for_status()
        expect(page.get_by_text("rowan", exact=True)).to_have_count(0)
        expect(password).to_have_value("half typed")
        client.delete(f"/api/users/{below}").raise_for_status()


def test_a_form_does_not_undo_newer_changes(open_page: Any, cluster: Any) -> None:
    app = {"name": "shop", "image": "hivemind/whoami", "replicas": 0, "env": {"COLOUR": "red"}}
    job = {"name": "report", "image": "busybox", "schedule": "@yearly"}
    with cluster.client(1) as client:
        client.post("/api/deploy", json=app).raise_for_status()
        client.post("/api/jobs", json=job).raise_for_status()
        page = open_page("deploy?app=shop")
        colour = page.get_by_label("Environment")
        expect(colour).to_have_value("COLOUR=red")
        client.post("/api/scale", json={"name": "shop", "replicas": 1}).raise_for_status()
        colour.fill("COLOUR=blue")
        page.get_by_role("button", name="Show the plan").click()
        page.get_by_role("button", name="Update").click()
        expect(page.get_by_role("alert")).to_contain_text("Someone changed replicas")
        expect(colour).to_have_value("COLOUR=blue")

        open_from_menu(page, "Jobs")
        page.get_by_role("link", name="report").click()
        page.get_by_role("button", name="Edit").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Time limit").fill("30m")
        client.put("/api/jobs/report", json=job | {"schedule": "@daily"}).raise_for_status()
        dialog.get_by_role("button", name="Save").click()
        expect(dialog.get_by_role("alert")).to_contain_text("Someone changed schedule")
        page.keyboard.press("Escape")

        client.post("/api/groups", json={"name": "ops", "roles": ["viewer"], "members": []}).raise_for_status()
        open_from_menu(page, "Users")
        page.get_by_role("link", name="Groups").click()
        edit = page.get_by_role("row", name="ops").get_by_role("button", name="Edit")
        edit.click()
        dialog.get_by_label("admin").last.check()
        dialog.get_by_role("button", name="Save").click()
        # The form begins with what the list shows, which follows a moment after the note.
        expect(page.get_by_role("row", name="ops").get_by_role("cell").nth(2)).to_have_text("admin")
        edit.click()
        client.put("/api/groups/ops", json={"roles": ["viewer"], "members": []}).raise_for_status()
        dialog.get_by_role("button", name="Save").click()
        expect(dialog.get_by_role("alert")).to_contain_text("Someone changed members")


def test_contents_are_editable_only_after_they_have_loaded(open_page: Any, cluster: Any) -> None:
    file = {"name": "banner", "content": "hello"}
    with cluster.client(1) as client:
        client.post("/api/config-files", json=file).raise_for_status()
        held = HeldResponses("GET /config-files/banner/content")
        page = open_page("configs/banner", prepare=held.route)
        edit = page.get_by_role("button", name="Edit")
        expect(edit).to_be_disabled()
        held.release_responses(page)
        edit.click()
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_label("Contents")).to_have_value("hello")
        client.put("/api/config-files/banner", json={"content": "hello, world"}).raise_for_status()
        dialog.get_by_role("button", name="Save").click()
        expect(dialog.get_by_role("alert")).to_contain_text("Someone changed it")


def test_a_form_stays_open_until_the_user_closes_it(open_page: Any, cluster: Any) -> None:
    connection = HeldResponses("")
    page = open_page("apps/web", prepare=connection.route)
    page.get_by_role("button", name="Scale").click()
    page.get_by_role("spinbutton", name="Replicas").fill("999999")
    expect(page.locator("html")).to_have_css("overflow-y", "hidden")
    # As on its scrollbar, which headless browsers hide.
    page.get_by_role("dialog").dispatch_event("mousedown", {"clientX": 720, "clientY": 450})
    connection.close(4401)
    login = page.get_by_role("dialog", name="Log in again")
    login.get_by_label("Password").fill(cluster.admin_password)
    for _ in range(2):
        page.keyboard.press("Escape")
    page.mouse.click(5, 5)
    login.get_by_role("button", name="Log in").click()
    expect(login).to_have_count(0)
    dialog = page.get_by_role("dialog", name="Scale web")
    dialog.get_by_role("button", name="Scale").click()
    expect(dialog.get_by_role("alert")).to_contain_text("<= 100000")


def test_logs_resume_where_the_connection_was_lost(open_page: Any) -> None:
    """The first node to which the page connects again neither accepts it nor answers the check of the login."""
    connections: list[WebSocketRoute] = []

    def line(number: int, time: str) -> str:
        event = {"message": f"line {number}", "container": "web.1", "timestamp": f"2026-01-01T00:00:{time}Z"}
        return f"data: {json.dumps(event | {'stream': 'stdout'})}\n\n"

    sent = line(1, "01") + line(2, "01.500") + line(3, "01.500")

    def serve(socket: WebSocketRoute) -> None:
        connections.append(socket)
        if len(connections) == 2:
            return socket.close()
        node = socket.connect_to_server()

        def ask(text: str | bytes) -> None:
            message = json.loads(text)
            if "/logs?" not in message.get("path", ""):
                node.send(text)
            elif len(connections) == 1:
                socket.send(json.dumps({"id": message["id"], "piece": sent[:-30]}))
            else:
                socket.send(json.dumps({"id": message["id"], "piece": sent}))
                socket.send(json.dumps({"id": message["id"], "status": 200}))

        return socket.on_message(ask)

    def prepare(page: Page) -> None:
        # The check has a time limit, which is shorter here.
        page.add_init_script(
            "const { timeout } = AbortSignal; AbortSignal.timeout = (ms) => timeout.call(AbortSignal, 99)"
        )
        page.route("**/api/auth/api-keys?limit=1", lambda _: None)
        page.route_web_socket(re.compile("/api/requests"), serve)

    page = open_page("apps/web/logs", prepare=prepare)
    lines = page.get_by_role("log").locator("span")
    expect(lines).to_have_text(["line 1", "line 2"])
    connections[0].close()
    expect(lines).to_have_text(["line 1", "line 2", "line 3"])
    expect(page.get_by_role("status").get_by_text("Ended")).to_be_visible()


def test_an_open_page_stays_up_to_date(open_page: Any, cluster: Any) -> None:
    """The clock of the page is put forward. The figures come from here, so that they can change."""
    use = {"web": 1.0, "crash": 2.0}

    def serve(socket: WebSocketRoute) -> None:
        node = socket.connect_to_server()

        def ask(text: str | bytes) -> None:
            message = json.loads(text)
            path = message.get("path", "")
            if "/history?by=app" not in path:
                return node.send(text)
            series = [{"name": name, "namespace": "default", "cpu": [cpu]} for name, cpu in use.items()]
            answer = {"id": message["id"], "status": 200, "tag": None, "index": 1, "body": {"data": {"series": series}}}
            return None if "wait=" in path else socket.send(json.dumps(answer))

        socket.on_message(ask)

    def prepare(page: Page) -> None:
        page.clock.install()
        page.route_web_socket(re.compile("/api/requests"), serve)

    with cluster.client(1) as client:
        job = {"name": "pause", "image": "busybox", "command": ["sleep", "600"]}
        client.post("/api/jobs", json=job).raise_for_status()
    page = open_page("apps", prepare=prepare)
    page.get_by_role("button", name="CPU").click()
    rows = page.locator("tbody tr", has_text=re.compile("^(web|crash)"))
    expect(rows).to_have_text([re.compile("^web"), re.compile("^crash")])
    use["web"] = 3.0
    page.clock.fast_forward(60_000)
    expect(rows).to_have_text([re.compile("^crash"), re.compile("^web")])

    open_from_menu(page, "Jobs")
    page.get_by_role("link", name="pause").click()
    page.get_by_role("link", name="#1").click()
    expect(page.get_by_role("table", name="containers").get_by_text("running")).to_be_visible()
    length = page.locator(".facts div", has_text="Duration")
    before = length.inner_text()
    page.clock.fast_forward(3_600_000)
    expect(length).not_to_have_text(before, use_inner_text=True)

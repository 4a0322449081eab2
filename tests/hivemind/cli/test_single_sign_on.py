"""Tests `hivemind login --sso` with a fake cluster and browser.

tests/dashboard/test_single_sign_on.py uses real ones.
"""

import sys
import webbrowser
from typing import Any

import click
import httpx2
import pytest

from hivemind.cli.commands.access import single_sign_on
from hivemind.cli.commands.access.single_sign_on import can_open_browser, run_sso_login

CALLBACK_QUERY = "provider=company&code=c%2Bde&state=ours"
FINISH = {"provider": "company", "flow": "sealed", "code": "c+de", "state": "ours", "iss": None}


class FakeSession:
    """Has `providers`, and answers the end of a login with its body."""

    def __init__(self, *providers: str) -> None:
        self._providers = providers

    def ask(self, work: Any, *, anonymous: bool) -> Any:
        assert anonymous
        return work(self)

    def get(self, path: str) -> Any:
        return {"providers": [{"name": name} for name in self._providers]}

    def post(self, path: str, body: dict[str, Any]) -> Any:
        if path == "/auth/sso/finish":
            return body
        return {"authorization_url": f"http://127.0.0.1:{body['terminal_port']}/", "state": "ours", "flow": "sealed"}


def test_the_callback_port_accepts_only_its_own_login(monkeypatch: pytest.MonkeyPatch) -> None:
    def browse(url: str) -> None:
        with httpx2.Client(trust_env=False, verify=False) as browser:
            for path in ("favicon.ico", "?provider=company&code=other&state=other", f"?{CALLBACK_QUERY}"):
                browser.get(url + path)

    monkeypatch.setattr(webbrowser, "open", browse)
    assert run_sso_login(FakeSession("company"), None, has_browser=True) == FINISH


def test_the_wait_for_the_browser_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda url: False)
    monkeypatch.setattr(single_sign_on, "WAIT_S", 0.0)
    with pytest.raises(click.ClickException, match="no login within"):
        run_sso_login(FakeSession("company"), None, has_browser=True)


def test_a_code_can_be_pasted(monkeypatch: pytest.MonkeyPatch) -> None:
    texts = iter((f" {CALLBACK_QUERY} ", "code=c", "state=ours&error=access_denied"))
    monkeypatch.setattr(click, "prompt", lambda *arguments, **options: next(texts))
    assert run_sso_login(FakeSession("company", "other"), "company", has_browser=False) == FINISH
    for expected in ("expected the full text", "rejected the login: 'access_denied'"):
        with pytest.raises(click.ClickException, match=expected):
            run_sso_login(FakeSession("company"), None, has_browser=False)


@pytest.mark.parametrize(
    ("providers", "wanted", "expected"),
    [((), None, "has no login provider"), (("a", "b"), None, "one of a, b"), (("a",), "b", "one of a")],
)
def test_the_provider_must_be_unambiguous(providers: tuple[str, ...], wanted: str | None, expected: str) -> None:
    with pytest.raises(click.ClickException, match=expected):
        run_sso_login(FakeSession(*providers), wanted, has_browser=False)


@pytest.mark.parametrize(
    ("variables", "expected"),
    [((), False), (("DISPLAY",), True), (("DISPLAY", "SSH_CONNECTION"), False), (("BROWSER", "SSH_CONNECTION"), True)],
)
def test_a_browser_opens_only_on_a_local_display(
    monkeypatch: pytest.MonkeyPatch, variables: tuple[str, ...], expected: bool
) -> None:
    monkeypatch.setattr(sys, "platform", "linux")
    for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY", "SSH_CONNECTION"):
        monkeypatch.setenv(name, "set" if name in variables else "")
    assert can_open_browser() is expected

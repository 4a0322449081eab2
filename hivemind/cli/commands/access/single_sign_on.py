"""Implements ``hivemind login --sso``: single sign-on with an OpenID Connect provider.

The browser may run on this machine or on another one.
"""

import os
import sys
import threading
import webbrowser
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Empty, SimpleQueue
from typing import Any
from urllib.parse import parse_qsl

import click

from hivemind.cli.connection.session import Session
from hivemind.client import ApiError

WAIT_S = 600.0
"""The login timeout. It matches how long the cluster accepts a login that it has started."""
Query = dict[str, str]


def run_sso_login(session: Session, provider: str | None, *, has_browser: bool) -> dict[str, Any]:
    """Run the single sign-on flow, and return a login response like that of ``POST /auth/login``.

    `provider` may be None if the cluster has only one provider.
    """
    name = _choose_sso_provider(session, provider)

    def start(port: int) -> dict[str, str]:
        body = {"provider": name, "terminal_port": port}
        flow: dict[str, str] = session.ask(lambda client: client.post("/auth/sso/start", body), anonymous=True)
        return flow

    flow, query = _open_browser_and_await_redirect(start) if has_browser else _prompt_for_authorization_code(start)
    if "error" in query:
        reason = query.get("error_description") or query["error"]
        raise click.ClickException(f"the provider rejected the login: {reason!r}")
    if not {"provider", "code", "state"} <= query.keys():
        raise click.ClickException("expected the full text shown in the browser, which starts with provider=")
    body = {"flow": flow["flow"], **{key: query.get(key) for key in ("provider", "code", "state", "iss")}}
    answer: dict[str, Any] = session.ask(lambda client: client.post("/auth/sso/finish", body), anonymous=True)
    return answer


def can_open_browser() -> bool:
    """Return whether a graphical browser would open on the user's own screen.

    That is not the case over SSH, or if only a text browser could open in this terminal. `BROWSER` overrides both.
    """
    if os.environ.get("BROWSER"):
        return True
    has_display = sys.platform in ("darwin", "win32") or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))
    return has_display and not os.environ.get("SSH_CONNECTION")


def _choose_sso_provider(session: Session, wanted: str | None) -> str:
    try:
        providers = session.ask(lambda client: client.get("/auth/sso"), anonymous=True)["providers"]
    except ApiError as error:
        if error.status != 404:
            raise
        raise click.ClickException("this node's version has no single sign-on; log in with a password") from None
    names: list[str] = [provider["name"] for provider in providers]
    if not names:
        raise click.ClickException("the cluster has no login provider; see `hivemind help single-sign-on`")
    if wanted not in names and (wanted is not None or len(names) > 1):
        raise click.UsageError(f"--provider: expected one of {', '.join(names)}")
    return wanted or names[0]


def _prompt_for_authorization_code(start: Callable[[int], dict[str, str]]) -> tuple[dict[str, str], Query]:
    flow = start(0)
    click.echo(f"Open this URL in a browser, and log in:\n\n{flow['authorization_url']}\n", err=True)
    return flow, dict(parse_qsl(click.prompt("Code that the browser shows", err=True).strip()))


def _open_browser_and_await_redirect(start: Callable[[int], dict[str, str]]) -> tuple[dict[str, str], Query]:
    """Open a browser, and receive the provider's redirect on a loopback port (RFC 8252, section 7.3)."""
    answers: SimpleQueue[Query] = SimpleQueue()

    class Receiver(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            query = dict(parse_qsl(self.path.partition("?")[2]))
            # Check the state, because any web page or local program can send requests to this port.
            is_awaited = query.get("state") == flow["state"]
            text = b"You can close this page, and go back to the terminal.\n" if is_awaited else b"Unknown login.\n"
            self.send_response(200 if is_awaited else 400)
            self.send_header("Content-Type", "text/plain")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)
            if is_awaited:
                answers.put(query)

        def log_message(self, format: str, *arguments: Any) -> None:
            """Suppress the request log, which would contain the authorization code."""

    # Use threads, because browsers open speculative connections on which they send nothing.
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        flow = start(server.server_port)
        url = flow["authorization_url"]
        click.echo(f"Log in with your browser. If none opens, use this URL, or --no-browser:\n\n{url}\n", err=True)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        # For a command in $BROWSER, `open` blocks until the browser exits.
        threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        try:
            return flow, answers.get(timeout=WAIT_S)
        except Empty:
            raise click.ClickException(f"no login within {WAIT_S / 60:g} minutes") from None
        finally:
            server.shutdown()

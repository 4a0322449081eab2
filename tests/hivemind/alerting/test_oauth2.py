"""Tests sending mail with an OAuth 2 token, against fake Microsoft 365 servers.

Sources: RFC 6749, sections 4.4 and 5; the XOAUTH2 exchange as Microsoft and Google describe it.
"""

import json
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest
from msgspec.structs import replace

from consensus.commands import CreateAlertReceiver
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.alert_receiver import AlertReceiver, EmailTarget, OAuth2Client
from runtime.ssrf_protection import UserUrlGuard
from tests.hivemind.alerting.test_senders import make_sender
from tests.support.git_server import write_certificate
from tests.support.smtp_server import SmtpServer

SCOPE, SECRET, TOKEN = "https://outlook.office365.com/.default", "hidden~+&=ä", "hidden." + "t" * 2000
SENDER = "hivemind@example.com"


class Microsoft:
    """`answer`: a status and a body in place of a token. `paths`: those of the requests for tokens."""

    def __init__(self, mail: SmtpServer) -> None:
        self.mail = mail
        self.token_url = ""
        self.answer: tuple[int, Any] | None = None
        self.paths: list[str] = []

    def grant(self, form: dict[str, str]) -> tuple[int, Any]:
        if form != {"grant_type": "client_credentials", "client_id": "app", "client_secret": SECRET, "scope": SCOPE}:
            description = "AADSTS7000215: Invalid client secret provided.\r\nTrace ID: 1"
            return 401, {"error": "invalid_client", "error_description": description}
        return 200, {"token_type": "Bearer", "expires_in": 3599, "access_token": TOKEN}

    def make_receiver(self, sender: str = SENDER, user: str = "") -> AlertReceiver:
        client = OAuth2Client(token_url=self.token_url, client_id="app", scope=SCOPE, user=user)
        server = f"127.0.0.1:{self.mail.port}"
        target = EmailTarget(to=["ops@example.com"], sender=sender, server=server, secret="login", oauth2=client)
        return AlertReceiver(name="mail", email=target)


@pytest.fixture
def microsoft(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Microsoft]:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    write_certificate(certificate, key, "127.0.0.1")
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            made.paths.append(self.path)
            status, body = made.answer or made.grant(form)
            data = json.dumps(body).encode()
            self.send_response(status)
            self.send_header("Location", "/elsewhere")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        def log_message(self, format: str, *args: object) -> None:
            pass

    with (
        SmtpServer(context, f"{SENDER}:{TOKEN}", mechanism="LOGIN XOAUTH2") as mail,
        ThreadingHTTPServer(("127.0.0.1", 0), Handler) as tokens,
    ):
        made = Microsoft(mail)
        made.token_url = f"https://127.0.0.1:{tokens.server_port}/token"
        tokens.socket = context.wrap_socket(tokens.socket, server_side=True)
        threading.Thread(target=tokens.serve_forever, args=(0.02,), daemon=True).start()
        yield made
        tokens.shutdown()


@pytest.mark.slow
async def test_mail_is_sent_with_a_token(microsoft: Microsoft) -> None:
    own = make_sender(login=SECRET)
    assert await own.test(microsoft.make_receiver()) == ""
    assert await own.test(microsoft.make_receiver("alias@example.com", user=SENDER)) == ""
    assert [message["From"] for message in microsoft.mail.messages] == [SENDER, "alias@example.com"]
    assert (await own.test(microsoft.make_receiver("other@example.com"))).endswith(
        "535 5.7.3 Authentication unsuccessful"
    )
    microsoft.mail.mechanism = "LOGIN"
    assert "does not offer AUTH XOAUTH2" in await own.test(microsoft.make_receiver())


async def test_a_rejected_password_suggests_oauth2(microsoft: Microsoft) -> None:
    target = microsoft.make_receiver().email
    assert target is not None
    receiver = AlertReceiver(name="mail", email=replace(target, oauth2=None))
    assert (await make_sender(login="ann:secret").test(receiver)).endswith("is disabled.; use `oauth2` instead")


async def test_token_errors_give_the_reason_without_leaking_secrets(microsoft: Microsoft) -> None:
    receiver, own = microsoft.make_receiver(), make_sender(login="hidden-wrong")
    for microsoft.answer, expected in (
        (None, "responded with 401: invalid_client: AADSTS7000215: Invalid client secret provided."),
        ((503, "later"), "responded with 503: later"),
        ((307, "moved"), "responded with 307: moved"),
        ((200, {}), "responded without an access token"),
        ((200, {"access_token": "hidden\x01"}), "responded without an access token"),
        ((200, {"access_token": ["hidden"]}), "responded without an access token"),
    ):
        assert await own.test(receiver) == f"{microsoft.token_url} {expected}"
    assert "URLs may not lead to the node itself" in await make_sender(UserUrlGuard(), login=SECRET).test(receiver)
    assert microsoft.paths == ["/token"] * 6
    assert not microsoft.mail.messages


def test_invalid_settings_are_rejected_and_older_nodes_get_no_oauth2_client() -> None:
    client = OAuth2Client(token_url="http://login.test/token", client_id="app", user="a\x01b")
    target = EmailTarget(to=[SENDER], sender=SENDER, server="mail.test", oauth2=client)
    receiver = AlertReceiver(name="mail", email=target)
    assert set(dict(receiver.problems())) == {"email.secret", "email.oauth2.token_url", "email.oauth2.user"}
    assert compute_required_feature_level(CreateAlertReceiver(receiver)) == 4
    assert (
        compute_required_feature_level(CreateAlertReceiver(replace(receiver, email=replace(target, oauth2=None)))) == 3
    )

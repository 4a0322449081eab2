"""Tests the payloads and error messages of the webhook, Slack, Alertmanager and SMTP senders."""

import json
import ssl
from collections.abc import AsyncIterator
from functools import partial
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from msgspec.structs import replace

from consensus.model.alert import AlertKind
from consensus.model.alert_receiver import (
    AlertmanagerTarget,
    AlertReceiver,
    EmailTarget,
    NtfyTarget,
    SlackTarget,
    TelegramTarget,
    WebhookTarget,
)
from consensus.model.alert_titles import make_title
from hivemind.alerting import message_formats
from hivemind.alerting.pending_notifications import AlertNotification
from hivemind.alerting.senders import NotificationSender
from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryRequest, RegistryResponse
from runtime.ssrf_protection import UserUrlGuard
from tests.hivemind.alerting.test_notifier import BEGIN_S, make_alert
from tests.support.git_server import write_certificate
from tests.support.smtp_server import SmtpServer

LOCAL = UserUrlGuard([ip_network("127.0.0.0/8")])
NEWS = AlertNotification([make_alert("n1")], [make_alert("n2")], [make_alert("n3")])


class Target:
    """Records requests as (path, authorization, body)."""

    def __init__(self) -> None:
        self.url = ""
        self.status = 200
        self.got: list[tuple[str, str, Any]] = []

    async def handle(self, request: RegistryRequest) -> RegistryResponse:
        body = json.loads(b"".join([piece async for piece in request.body]) or "null")
        self.got.append((request.path, request.headers.get("authorization", ""), body))
        return RegistryResponse(status=self.status, headers={"Content-Length": "4"}, body=b"no\n\n")


@pytest.fixture
async def target() -> AsyncIterator[Target]:
    made = Target()
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    made.url = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=made.handle), listeners)
        yield made
        nursery.cancel_scope.cancel()


def make_sender(urls: UserUrlGuard = LOCAL, **secrets: str) -> NotificationSender:
    def secret(name: str) -> bytes:
        return f"{secrets[name]}\n".encode()

    return NotificationSender(urls, secret=secret, now_s=lambda: BEGIN_S + 60)


async def test_webhook_and_alertmanager_payloads(target: Target) -> None:
    own = make_sender(login="ann:secret", url=f"{target.url}/hooks/t0ken")
    await own.send(AlertReceiver(name="ops", webhook=WebhookTarget(url=f"{target.url}/in", secret="login")), NEWS)
    await own.send(AlertReceiver(name="ops", webhook=WebhookTarget(secret="url")), NEWS)
    await own.send(AlertReceiver(name="am", alertmanager=AlertmanagerTarget(url=f"{target.url}/")), NEWS)
    (path, login, body), (secret_path, no_login, _), (api, _, alerts) = target.got
    assert (path, login, secret_path, no_login) == ("/in", "Basic YW5uOnNlY3JldA==", "/hooks/t0ken", "")
    assert (body["version"], body["status"], body["receiver"]) == ("4", "firing", "ops")
    assert body["commonLabels"] == {"alertname": "node-lost", "severity": "critical"}
    assert [(each["status"], each["labels"]["resource"]) for each in body["alerts"]] == [
        ("firing", "node/n1"),
        ("resolved", "node/n2"),
    ]
    assert api == "/api/v2/alerts"
    ends = {each["labels"]["resource"]: each["endsAt"] for each in alerts}
    assert ends == {
        "node/n1": "1970-01-01T01:29:20Z",
        "node/n3": "1970-01-01T01:29:20Z",
        "node/n2": "1970-01-01T01:24:20Z",
    }


async def test_slack_payload_and_error_message(target: Target) -> None:
    own, receiver = (
        make_sender(url=f"{target.url}/services/T0/B0/t0ken"),
        AlertReceiver(name="s", slack=SlackTarget(secret="url")),
    )
    await own.send(receiver, NEWS)
    ((path, _, body),) = target.got
    assert path == "/services/T0/B0/t0ken"
    assert body == {
        "text": "*CRITICAL* Node n1 is lost: n1 does not respond\n*RESOLVED* Node n2 is lost: n2 does not respond"
    }
    assert await own.test(receiver) == ""
    target.status = 404
    assert await own.test(receiver) == "Slack responded with 404: no"


def test_long_messages_to_slack_are_truncated() -> None:
    text = message_formats.format_slack(
        AlertNotification([make_alert(f"<n{number}>") for number in range(30)], [], [])
    )["text"]
    assert text.startswith("*CRITICAL* Node &lt;n0&gt; is lost: &lt;n0&gt; does not respond\n")
    assert text.endswith("\nand 10 more: `hivemind alert ls`")


def test_every_kind_of_alert_has_a_short_title_of_its_own() -> None:
    titles = {make_title(make_alert("shop/web", kind)) for kind in AlertKind}
    assert (len(titles), max(map(len, titles)) <= 60) == (len(AlertKind), True)


@pytest.mark.slow
async def test_discord_telegram_ntfy_and_heartbeat_payloads(target: Target) -> None:
    own = make_sender(url=f"{target.url}/t0ken", bot="123:t0-ken", login="tk_abc")
    for kind, fields in {
        "discord": {"secret": "url"},
        "telegram": {"secret": "bot", "chat_id": -100, "url": target.url},
        "ntfy": {"topic": "ops", "url": target.url, "secret": "login"},
        "heartbeat": {"secret": "url"},
    }.items():
        receiver, target.status = msgspec.convert({"name": "it", kind: fields}, AlertReceiver), 200
        await own.send(receiver, AlertNotification([make_alert("n_1")], [], []))
        target.status = 404
        refusal = await own.test(receiver)
        assert ("responded with 404" in refusal, "t0" in refusal) == (True, False)
    discord, telegram, ntfy, heartbeat = target.got[::2]
    line = "Node n_1 is lost: n_1 does not respond"
    content = "**CRITICAL** " + line.replace("_", "\\_")
    assert discord == ("/t0ken", "", {"content": content, "allowed_mentions": {"parse": []}})
    assert (telegram[0], telegram[2]["chat_id"], telegram[2]["text"]) == (
        "/bot123:t0-ken/sendMessage",
        -100,
        f"CRITICAL {line}",
    )
    body = {"topic": "ops", "title": "critical: Node n_1 is lost", "message": f"CRITICAL {line}", "priority": 5}
    assert (ntfy, heartbeat) == (("/", "Bearer tk_abc", body), ("/t0ken", "", None))


@pytest.mark.parametrize("text", ["a", "*", "\U0001f600"])
@pytest.mark.parametrize("count", [1, 200])
def test_no_message_exceeds_the_limit_of_its_service(text: str, count: int) -> None:
    notice = AlertNotification([replace(make_alert("n1"), message=text * 5000)] * count, [], [])
    assert 0 < len(message_formats.format_discord(notice)["content"].encode()) <= 2000
    assert (
        0
        < len(message_formats.format_telegram(notice, TelegramTarget(secret="bot", chat_id=1))["text"].encode())
        <= 4096
    )
    assert 0 < len(message_formats.format_ntfy(notice, NtfyTarget(topic="ops"))["message"].encode()) < 4096


async def test_errors_give_the_reason_without_leaking_secrets(target: Target) -> None:
    webhook = AlertReceiver(name="w", webhook=WebhookTarget(secret="url"))
    refused = await make_sender(UserUrlGuard(), url=f"{target.url}/t0ken").test(webhook)
    assert "127.0.0.1" in refused
    assert "t0ken" not in refused
    assert await make_sender(url="t0ken").test(webhook) == "secret 'url' is not a URL"
    assert target.got == []


@pytest.mark.parametrize("tls", ["starttls", "tls", "off"])
async def test_mail_has_the_recipients_subject_and_body(
    tls: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    write_certificate(certificate, key, "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    login = "" if tls == "off" else "ann:se:cret"
    with SmtpServer(None if tls == "off" else context, login, from_the_start=tls == "tls") as server:
        target = EmailTarget(
            to=["ops@example.com", "ann@example.com"],
            sender="hivemind@example.com",
            server=f"127.0.0.1:{server.port}",
            tls=tls,
            secret="login" if login else "",
        )
        receiver = AlertReceiver(name="mail", email=target)
        if tls != "off":
            assert "its certificate is not trusted" in await make_sender(login=login).test(receiver)
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        await make_sender(login=login).send(receiver, AlertNotification([make_alert("n1\nn2")], [], []))
        if login:
            assert "535 wrong password" in await make_sender(login="ann:wrong").test(receiver)
        assert "127.0.0.1" in await make_sender(UserUrlGuard(), login=login).test(receiver)
        if tls == "off":
            for others, expected in ((["ann@example.com"], ""), ([], f"{target.server}: ")):
                refusing = AlertReceiver(name="mail", email=replace(target, to=["nobody@example.com", *others]))
                assert await make_sender().test(refusing) == f"{expected}nobody@example.com: 550 no such user"
            del server.messages[1:], server.recipients[1:]
    (message,) = server.messages
    assert server.recipients == [["ops@example.com", "ann@example.com"]]
    assert message["Subject"] == "[Hivemind] critical: Node n1 n2 is lost"
    assert message["From"] == "hivemind@example.com"
    assert "CRITICAL: Node n1\nn2 is lost\n    n1\nn2 does not respond\n    node/n1" in message.get_content().replace(
        "\r\n", "\n"
    )


def _mail_to(server: SmtpServer, address: str = "ops@example.com") -> AlertReceiver:
    target = EmailTarget(to=[address], sender=address, server=f"127.0.0.1:{server.port}", tls="off", secret="login")
    return AlertReceiver(name="mail", email=target)


@pytest.mark.parametrize("mechanism", ["PLAIN", "LOGIN"])
async def test_smtp_credentials_may_be_non_ascii(mechanism: str) -> None:
    with SmtpServer(login="jörg:pä:ss", mechanism=mechanism) as server:
        assert await make_sender(login="jörg:pä:ss").test(_mail_to(server)) == ""
        assert "535 wrong password" in await make_sender(login="jörg:wröng").test(_mail_to(server))
    assert len(server.messages) == 1


async def test_errors_after_a_mail_was_accepted_are_ignored() -> None:
    with SmtpServer(login="a:b") as server:
        server.farewell = "421 shutting down"
        assert await make_sender(login="a:b").test(_mail_to(server)) == ""


async def test_an_unencodable_stored_address_gives_a_clear_error() -> None:
    with SmtpServer() as server:
        receiver = _mail_to(server, "ops@example.com\nBcc: x")
        assert "email.from" in dict(receiver.problems())
        assert "an address that cannot be written" in await make_sender(login="a:b").test(receiver)


@pytest.mark.parametrize("token", ["hidden\ntoken", "hiddenä"])
async def test_a_token_that_cannot_be_sent_is_not_shown(target: Target, token: str) -> None:
    receiver = AlertReceiver(name="hook", webhook=WebhookTarget(url=target.url, secret="login"))
    reason = await make_sender(login=token).test(receiver)
    assert "must be one line of ASCII" in reason
    assert "hidden" not in reason

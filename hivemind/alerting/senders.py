"""Delivers alert notifications to each kind of receiver: email, chat services, webhooks and Alertmanager."""

import re
import smtplib
import ssl
from collections.abc import Callable, Mapping
from email.errors import HeaderParseError
from typing import Any

import httpx2
import msgspec
import trio

from consensus.model.alert import Alert, Severity
from consensus.model.alert_receiver import AlertReceiver, EmailTarget, is_url_without_credentials
from hivemind.alerting import mail, message_formats, oauth2
from hivemind.alerting.pending_notifications import AlertNotification
from hivemind.exports.delivery import TargetAway, TargetRefuses
from hivemind.exports.http_target import fetch_response, make_authorization_header
from hivemind.exports.response_classification import raise_unless_success
from runtime.preloading import preloaded
from runtime.request_errors import describe_error
from runtime.ssrf_protection import UserUrlGuard

TIMEOUT_S = 15.0
_BASIC_AUTH_DISABLED = re.compile("basic authentication is (disabled|not supported)", re.IGNORECASE)
"""Matches the errors with which Microsoft 365 rejects password authentication."""
_BOT_TOKEN = re.compile(rb"[0-9]+:[\w-]+")
_JSON = {"Content-Type": "application/json"}


class NotificationSender:
    """Sends a notification to an alert receiver of any kind.

    Args:
        urls: restricts which network addresses may be contacted.
        secret: returns the value of the named secret. Raises LookupError.
        now_s: returns Unix time.
    """

    def __init__(self, urls: UserUrlGuard, *, secret: Callable[[str], bytes], now_s: Callable[[], float]) -> None:
        self._urls = urls
        self._secret = secret
        self._now_s = now_s

    async def test(self, receiver: AlertReceiver) -> str:
        """Send a test message. Return the error if delivery fails, or "" on success."""
        alert = Alert(
            id="test",
            severity=Severity.INFO,
            resource="cluster",
            message="This is a test message from Hivemind.",
            created_at_s=self._now_s(),
        )
        # Send the alert as already resolved, or Alertmanager would keep it firing for several minutes.
        notice = (
            AlertNotification([], [alert], [])
            if receiver.alertmanager is not None
            else AlertNotification([alert], [], [])
        )
        try:
            return await self.send(receiver, notice)
        except (TargetAway, TargetRefuses) as error:
            return str(error)

    @preloaded
    async def send(self, receiver: AlertReceiver, notice: AlertNotification) -> str:
        """Send `notice` to `receiver`. Return a description of any refused email recipients, or "" if there are none.

        Raises TargetAway or TargetRefuses, whose messages contain no secrets.
        """
        try:
            secret = self._secret(receiver.secret).strip() if receiver.secret else None
        except LookupError as error:
            raise TargetAway(str(error)) from error
        if receiver.email is not None:
            return await self._send_email(receiver.email, notice, secret)
        if receiver.slack is not None:
            await self._post_json(
                "Slack", _read_url_secret(secret, receiver.secret), message_formats.format_slack(notice)
            )
        elif receiver.discord is not None:
            await self._post_json(
                "Discord", _read_url_secret(secret, receiver.secret), message_formats.format_discord(notice)
            )
        elif receiver.telegram is not None:
            if secret is None or not _BOT_TOKEN.fullmatch(secret):
                raise TargetAway(f"secret {receiver.secret!r} is not a bot's token, such as 123456:ABC-DEF")
            url = f"{receiver.telegram.url.rstrip('/')}/bot{secret.decode()}/sendMessage"
            await self._post_json("Telegram", url, message_formats.format_telegram(notice, receiver.telegram))
        elif receiver.ntfy is not None:
            await self._post_json("ntfy", receiver.ntfy.url, message_formats.format_ntfy(notice, receiver.ntfy), secret)
        elif receiver.heartbeat is not None:
            async with self._urls.client(timeout_s=TIMEOUT_S) as client:
                request = client.get(_read_url_secret(secret, receiver.secret))
                raise_unless_success("the monitor", await fetch_response("the monitor", request))
        elif receiver.alertmanager is not None:
            url = receiver.alertmanager.url.rstrip("/")
            await self._post_json(
                url, f"{url}/api/v2/alerts", message_formats.format_alertmanager(notice, self._now_s()), secret
            )
        elif receiver.webhook is not None:
            body = message_formats.format_webhook(notice, receiver.name, self._now_s())
            if url := receiver.webhook.url:
                await self._post_json(url, url, body, secret)
            else:
                await self._post_json("the webhook", _read_url_secret(secret, receiver.secret), body)
        return ""

    async def _post_json(self, name: str, url: str, body: Any, login: bytes | None = None) -> None:
        """POST `body` as JSON to `url`. Errors identify the receiver by `name`, because the URL may be secret."""
        headers: Mapping[str, str] = (
            _JSON if login is None else {**_JSON, "Authorization": make_authorization_header(login)}
        )
        async with self._urls.client(timeout_s=TIMEOUT_S) as client:
            request = client.post(url, content=msgspec.json.encode(body), headers=dict(headers))
            raise_unless_success(name, await fetch_response(name, request))

    async def _send_email(self, target: EmailTarget, notice: AlertNotification, secret: bytes | None) -> str:
        try:
            message = message_formats.format_email(notice, target, self._now_s())
        except (ValueError, AttributeError, IndexError, HeaderParseError) as error:
            # Python's parser raises all of these for broken addresses, which earlier versions have stored.
            raise TargetAway("`from` or `to` has an address that cannot be written in a message") from error
        login: bytes | mail.XOAuth2Credentials | None = secret
        if target.oauth2 is not None:
            # Fetch a new token every time. Messages are rare, so a cached token would usually have expired.
            async with self._urls.client(timeout_s=TIMEOUT_S) as client:
                token = await oauth2.fetch_token(client, target.oauth2, secret or b"")
            login = mail.XOAuth2Credentials(target.oauth2.user or target.sender, token)
        try:
            addresses = [str(address) for address in await self._urls.addresses(target.host, target.port)]
            return await trio.to_thread.run_sync(
                mail.send_email, message, target, addresses, login, abandon_on_cancel=True
            )
        except (OSError, UnicodeError, smtplib.SMTPException, httpx2.ConnectError) as error:
            reason = " ".join(_describe_smtp_error(error).split())
            advice = "; use `oauth2` instead" if _BASIC_AUTH_DISABLED.search(reason) else ""
            raise TargetAway(f"{target.server}: {reason}{advice}") from error


def _read_url_secret(secret: bytes | None, name: str) -> str:
    url = (secret or b"").decode("utf-8", "replace")
    if not is_url_without_credentials(url):
        raise TargetAway(f"secret {name!r} is not a URL")
    return url


def _describe_smtp_error(error: Exception) -> str:
    if isinstance(error, smtplib.SMTPResponseException):
        answer = error.smtp_error
        return f"{error.smtp_code} {answer.decode('utf-8', 'replace') if isinstance(answer, bytes) else answer}"
    if isinstance(error, OSError) and error.strerror and not isinstance(error, ssl.SSLCertVerificationError):
        return error.strerror
    return describe_error(error)

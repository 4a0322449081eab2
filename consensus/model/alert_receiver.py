"""Alert receivers, which are the destinations of alert notifications, and silences, which suppress them."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.encoding.timestamp import parse_deadline
from consensus.model.address_validation import find_host_port_problems, url_problems
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.namespace import Name
from consensus.model.observability_settings import URL_PATTERN, SecretName
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

_RANKS = (Severity.INFO, Severity.WARNING, Severity.CRITICAL)
_KINDS = ("webhook", "slack", "email", "alertmanager", "discord", "telegram", "ntfy", "heartbeat")
MIN_HEARTBEAT_S = 10.0
_MAIL_SERVER = re.compile(r"([A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?")
_MAIL_ADDRESS = re.compile(r"""([^@\s,<>()\[\]\\:;"]+|"[^@\s,<>\\"]+")@([^@\s,<>()\[\]\\:;"]+|\[[\w.:]+\])""")
"""An email address according to RFC 5322, without comments."""


class WebhookTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A webhook that receives a POST request with JSON in Alertmanager's webhook format.

    Attributes:
        secret: the name of the secret with the credentials: `user:password`, a token, or a whole `Authorization`
            header. If `url` is empty, the secret contains the URL instead.
    """

    url: str = ""
    secret: SecretName = ""


class SlackTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An incoming webhook of Slack or Mattermost. `secret` names the secret that contains its URL."""

    secret: SecretName


class OAuth2Client(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An OAuth 2 application that logs in to a mail server with an access token, as Microsoft 365 requires.

    Attributes:
        token_url: the token endpoint, such as ``https://login.microsoftonline.com/TENANT/oauth2/v2.0/token``.
        scope: the token's scopes, separated by spaces, such as ``https://outlook.office365.com/.default``.
        user: the mailbox to log in to. Defaults to the `from` address.
    """

    token_url: Annotated[str, Meta(max_length=2048)]
    client_id: Annotated[str, Meta(min_length=1, max_length=1000)]
    scope: Annotated[str, Meta(max_length=2048)] = ""
    user: Annotated[str, Meta(max_length=320)] = ""

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from url_problems("token_url", self.token_url, ["https"])
        for name in ("client_id", "scope", "user"):
            if not getattr(self, name).isprintable():
                yield name, "expected text without control characters"


class EmailTarget(
    Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True, rename={"sender": "from"}
):
    """The mail server and the email addresses to which alerts are sent.

    Attributes:
        server: the SMTP server, as ``HOST`` or ``HOST:PORT``. The port defaults to 587, or to 465 with `tls: tls`.
        tls: ``starttls`` encrypts after the greeting, ``tls`` from the start, and ``off`` not at all.
        secret: the name of the secret with the credentials: `user:password` or, with `oauth2`, the client secret.
        oauth2: the application that logs in with a token (XOAUTH2), instead of a user with a password.
    """

    to: Annotated[list[str], Meta(min_length=1, max_length=50)]
    sender: str
    server: str
    tls: Literal["starttls", "tls", "off"] = "starttls"
    secret: SecretName = ""
    oauth2: OAuth2Client | None = None

    @property
    def host(self) -> str:
        return self._host_and_port[0].strip("[]")

    @property
    def port(self) -> int:
        return int(self._host_and_port[1] or (465 if self.tls == "tls" else 587))

    @property
    def _host_and_port(self) -> tuple[str, str]:
        match = _MAIL_SERVER.fullmatch(self.server)
        return (self.server, "") if match is None else (match[1], (match[2] or "")[1:])

    def problems(self) -> Iterator[tuple[str, str]]:
        for i, address in enumerate(self.to):
            if not _MAIL_ADDRESS.fullmatch(address):
                yield f"to[{i}]", f"expected an address such as ops@example.com, got {address!r}"
        if not _MAIL_ADDRESS.fullmatch(self.sender):
            yield "from", f"expected an address such as hivemind@example.com, got {self.sender!r}"
        if not _MAIL_SERVER.fullmatch(self.server) or not 0 < self.port < 65536:
            yield "server", f"expected HOST or HOST:PORT, got {self.server!r}"
        else:
            yield from find_host_port_problems("server", self.server)
        if self.secret and self.tls == "off":
            yield "tls", "expected starttls or tls, because the login would be sent in clear text"
        if self.oauth2 is not None:
            if not self.secret:
                yield "secret", "expected the name of the secret with the client secret for oauth2"
            for path, message in self.oauth2.problems():
                yield f"oauth2.{path}", message


class AlertmanagerTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An Alertmanager to which alerts are sent.

    Attributes:
        url: its base URL, such as ``http://alertmanager:9093``.
        secret: the name of the secret with the credentials, as for a webhook.
    """

    url: str
    secret: SecretName = ""


class DiscordTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The webhook of a Discord channel. `secret` names the secret that contains its URL."""

    secret: SecretName


class TelegramTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A Telegram chat to which a bot posts alerts.

    Attributes:
        secret: the name of the secret with the bot's token.
        chat_id: the chat's numeric id, or a channel's ``@name``.
        url: the URL of the Bot API, for a self-hosted server.
    """

    secret: SecretName
    chat_id: int | Annotated[str, Meta(pattern=r"^(-?[0-9]{1,20}|@[A-Za-z0-9_]{1,64})$")]
    url: str = "https://api.telegram.org"


class NtfyTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An ntfy topic to which alerts are published.

    Attributes:
        topic: the topic's name. Anyone who knows the name of an unprotected topic can read it, and viewers can see the
            name here.
        url: the server's URL, without the topic.
        secret: the name of the secret with the credentials: an access token, or `user:password`.
    """

    topic: Annotated[str, Meta(pattern=r"^[-_A-Za-z0-9]{1,64}$")]
    url: str = "https://ntfy.sh"
    secret: SecretName = ""


class HeartbeatTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An external dead man's switch: it gets GET requests while the cluster has a leader, and alerts if they stop.

    Attributes:
        secret: the name of the secret with the URL.
        interval: the time between two requests.
    """

    secret: SecretName
    interval: Duration = "1m"

    def problems(self) -> Iterator[tuple[str, str]]:
        unreadable = list(duration_problems(self, ("interval",), positive=("interval",)))
        yield from unreadable
        if not unreadable and duration_s(self.interval) < MIN_HEARTBEAT_S:
            yield "interval", f"expected at least {MIN_HEARTBEAT_S:g}s, got {self.interval}"


class AlertReceiver(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A destination that is notified when alerts are raised and resolved.

    Exactly one of the target fields, from `webhook` to `heartbeat`, must be set.

    Attributes:
        min_severity: less severe alerts are not sent.
        namespaces: limits the alerts to apps and other objects in these namespaces. Empty means all alerts.
    """

    name: Name
    min_severity: Severity = Severity.INFO
    namespaces: list[Name] = field(default_factory=list)
    webhook: WebhookTarget | None = None
    slack: SlackTarget | None = None
    email: EmailTarget | None = None
    alertmanager: AlertmanagerTarget | None = None
    discord: DiscordTarget | None = None
    telegram: TelegramTarget | None = None
    ntfy: NtfyTarget | None = None
    heartbeat: HeartbeatTarget | None = None

    @property
    def kind(self) -> str:
        """The name of the target field that is set."""
        return next((name for name in _KINDS if getattr(self, name) is not None), "")

    @property
    def secret(self) -> str:
        """The name of the target's secret, or "" if it has none."""
        return str(getattr(self, self.kind).secret) if self.kind else ""

    def accepts_severity(self, severity: Severity) -> bool:
        return _RANKS.index(severity) >= _RANKS.index(self.min_severity)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        kinds = {name: getattr(self, name) for name in _KINDS}
        given = [name for name, kind in kinds.items() if kind is not None]
        if len(given) != 1:
            yield "", f"expected exactly one of {', '.join(kinds)}, got {' and '.join(given) or 'none'}"
        if self.webhook is not None and not self.webhook.url and not self.webhook.secret:
            yield "webhook", "expected url or secret, got none"
        for name in ("webhook", "alertmanager", "telegram", "ntfy"):
            url = "" if kinds[name] is None else kinds[name].url
            if (url and not is_url_without_credentials(url)) or (name in given and name != "webhook" and not url):
                example = (
                    f"http://{name}:9093" if name in ("webhook", "alertmanager") else f"https://{name}.example.com"
                )
                yield f"{name}.url", f"expected a URL without a login, such as {example}"
            elif url:
                yield from url_problems(f"{name}.url", url)
        if self.heartbeat is not None:
            yield from ((f"heartbeat.{path}", message) for path, message in self.heartbeat.problems())
        if self.email is not None:
            for path, message in self.email.problems():
                yield f"email.{path}", message


class Silence(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Suppresses notifications about new alerts of a kind, or about a subject, until a given time.

    Attributes:
        kind: an alert kind, such as ``node-lost``. If unset, all kinds match.
        subject: the name of an app, a node or a backup schedule. If unset, all subjects match.
        until: a time, or a day through the end of which the silence lasts.
    """

    name: Name
    kind: AlertKind | None = None
    subject: Annotated[str, Meta(max_length=200)] = ""
    until: str
    reason: Annotated[str, Meta(max_length=1000)] = ""

    def hides(self, alert: Alert, now_s: float) -> bool:
        kind, subject = alert.topic
        return self.kind in (None, kind) and self.subject in ("", subject) and now_s < parse_deadline(self.until)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        if self.kind is None and not self.subject:
            yield "", "expected kind, subject or both, got none"
        try:
            parse_deadline(self.until)
        except ValueError, OverflowError:
            expected = "expected a day such as 2027-06-30, or a time such as 2027-06-30T12:00:00Z"
            yield "until", f"{expected}, got {self.until!r}"


class SentAlert(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An alert that a receiver was notified of, and whose resolution it has not been notified of yet."""

    id: str
    receiver: str
    alert: Alert


def make_sent_alert_id(receiver: str, alert_id: str) -> str:
    return f"{receiver}/{alert_id}"


def is_url_without_credentials(text: str) -> bool:
    """Return whether `text` is a URL without embedded credentials."""
    return re.fullmatch(URL_PATTERN, text) is not None

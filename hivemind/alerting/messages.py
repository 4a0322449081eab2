"""The contents of messages to receivers of alerts. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from typing import Any

from consensus.encoding.timestamp import format_utc
from consensus.model.alert import Alert
from consensus.model.alert_receiver import EmailTarget
from hivemind.alerting.notice import Notice

SLACK_LINES = 20
LINE_LENGTH = 500
LIFETIME_S = 300.0
"""Alertmanager takes an alert as ended if it is not repeated for so long."""
_NO_TIME = "0001-01-01T00:00:00Z"


def title(notice: Notice) -> str:
    """A line such as ``2 new alerts, 1 resolved``; for a single alert its message."""
    alerts = [*notice.begun, *notice.ended]
    if len(alerts) == 1:
        word = alerts[0].severity.value if notice.begun else "resolved"
        return f"{word}: {_line(alerts[0].message)}"
    new = f"{len(notice.begun)} new alert{'s' * (len(notice.begun) != 1)}" if notice.begun else ""
    return ", ".join(filter(None, (new, f"{len(notice.ended)} resolved" if notice.ended else "")))


def slack(notice: Notice) -> dict[str, Any]:
    """The body for an incoming webhook."""
    lines = [f"*{word}* {_escaped(_line(alert.message))}" for word, alert in _entries(notice)]
    left_out = len(lines) - SLACK_LINES
    if left_out > 0:
        lines[SLACK_LINES:] = [f"and {left_out} more: `hivemind alert ls`"]
    return {"text": "\n".join(lines)}


def email(notice: Notice, target: EmailTarget, now_s: float) -> EmailMessage:
    message = EmailMessage()
    message["Subject"] = _encode_header(f"[Hivemind] {title(notice)}")[:200]
    message["From"] = target.sender
    message["To"] = ", ".join(target.to)
    message["Date"] = formatdate(now_s)
    message["Message-ID"] = make_msgid(domain=target.sender.rpartition("@")[2])
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(
        "\n".join(
            f"{word}: {alert.message}\n    {alert.resource}, since {format_utc(alert.created_at_s)}\n"
            for word, alert in _entries(notice)
        )
    )
    return message


def webhook(notice: Notice, receiver: str, now_s: float) -> dict[str, Any]:
    """The body in the format of Alertmanager's webhooks, version 4."""
    alerts = [
        *(_webhook_alert(alert, "firing", _NO_TIME) for alert in notice.begun),
        *(_webhook_alert(alert, "resolved", format_utc(now_s)) for alert in notice.ended),
    ]
    return {
        "version": "4",
        "groupKey": receiver,
        "truncatedAlerts": 0,
        "status": "firing" if notice.begun else "resolved",
        "receiver": receiver,
        "groupLabels": {},
        "commonLabels": _common([alert["labels"] for alert in alerts]),
        "commonAnnotations": _common([alert["annotations"] for alert in alerts]),
        "externalURL": "",
        "alerts": alerts,
    }


def alertmanager(notice: Notice, now_s: float) -> list[dict[str, Any]]:
    """The body for ``POST /api/v2/alerts``."""
    end = format_utc(now_s + LIFETIME_S)
    return [
        *(_alert(alert, end) for alert in (*notice.begun, *notice.lasting)),
        *(_alert(alert, format_utc(now_s)) for alert in notice.ended),
    ]


def _alert(alert: Alert, end: str) -> dict[str, Any]:
    kind = alert.topic[0]
    return {
        "labels": {
            "alertname": alert.id.partition(".")[0] if kind is None else kind.value,
            "severity": alert.severity.value,
            "resource": alert.resource,
        },
        "annotations": {"summary": alert.message},
        "startsAt": format_utc(alert.created_at_s),
        "endsAt": end,
    }


def _webhook_alert(alert: Alert, status: str, end: str) -> dict[str, Any]:
    return {"status": status, **_alert(alert, end), "generatorURL": "", "fingerprint": alert.id}


def _common(groups: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return dict(set(groups[0].items()).intersection(*(group.items() for group in groups))) if groups else {}


def _entries(notice: Notice) -> Iterator[tuple[str, Alert]]:
    for alert in notice.begun:
        yield alert.severity.value.upper(), alert
    for alert in notice.ended:
        yield "RESOLVED", alert


def _line(text: str) -> str:
    """`text` as one line that is not too long."""
    text = " ".join(text.split())
    return text if len(text) <= LINE_LENGTH else f"{text[: LINE_LENGTH - 1]}…"


def _encode_header(text: str) -> str:
    """`text` for a header of a mail. EmailMessage would decode words such as ``=?utf-8?q?=0A?=`` (RFC 2047), and then
    write the line breaks in them as they are."""
    return "".join(char if char.isprintable() else " " for char in text).replace("=?", "= ?")


def _escaped(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")

"""Formats alert notifications for each kind of receiver, such as Slack, email or Alertmanager."""

import re
from collections.abc import Iterator, Mapping, Sequence
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from typing import Any

from consensus.encoding.timestamp import format_utc
from consensus.model.alert import Alert, Severity
from consensus.model.alert_receiver import EmailTarget, NtfyTarget, TelegramTarget
from consensus.model.alert_titles import make_title
from hivemind.alerting.pending_notifications import AlertNotification
lazy from hivemind.progress.diagnosis import describe_alert_with_advice

MAX_LINES = 20
MAX_LINE_LENGTH = 500
ALERTMANAGER_TTL_S = 300.0
"""Alertmanager considers an alert resolved if it is not repeated within this time."""
_DISCORD_LIMIT, _TELEGRAM_LIMIT, _NTFY_LIMIT = 2000, 4096, 4000
_NTFY_PRIORITIES = {Severity.CRITICAL: 5, Severity.WARNING: 4, Severity.INFO: 3}
_MARKDOWN = re.compile(r"[\\*_~`|\[\]<>]")
_NO_TIME = "0001-01-01T00:00:00Z"


def format_title(notice: AlertNotification) -> str:
    """Return a summary line such as ``2 new alerts, 1 resolved``, or the alert's title if there is only one."""
    alerts = [*notice.begun, *notice.ended]
    if len(alerts) == 1:
        word = alerts[0].severity.value if notice.begun else "resolved"
        return f"{word}: {_to_single_line(make_title(alerts[0]))}"
    new = f"{len(notice.begun)} new alert{'s' * (len(notice.begun) != 1)}" if notice.begun else ""
    return ", ".join(filter(None, (new, f"{len(notice.ended)} resolved" if notice.ended else "")))


def format_slack(notice: AlertNotification) -> dict[str, Any]:
    """Return the request body for a Slack incoming webhook."""
    lines = [
        f"*{word}* {_escape_for_slack(_format_alert_line(alert))}" for word, alert in _list_labelled_alerts(notice)
    ]
    left_out = len(lines) - MAX_LINES
    if left_out > 0:
        lines[MAX_LINES:] = [f"and {left_out} more: `hivemind alert ls`"]
    return {"text": "\n".join(lines)}


def format_discord(notice: AlertNotification) -> dict[str, Any]:
    """Return the request body for a Discord webhook.

    Markdown is escaped and mentions are disabled, because a message may contain an app's output.
    """
    lines = [
        f"**{word}** " + _MARKDOWN.sub(r"\\\g<0>", _format_alert_line(alert))
        for word, alert in _list_labelled_alerts(notice)
    ]
    return {"content": _join_lines_up_to_limit(lines, _DISCORD_LIMIT), "allowed_mentions": {"parse": []}}


def format_telegram(notice: AlertNotification, target: TelegramTarget) -> dict[str, Any]:
    """Return the request body for Telegram's sendMessage method. It omits `parse_mode`, so the text is plain."""
    lines = [f"{word} {_format_alert_line(alert)}" for word, alert in _list_labelled_alerts(notice)]
    text = _join_lines_up_to_limit(lines, _TELEGRAM_LIMIT)
    return {"chat_id": target.chat_id, "text": text, "link_preview_options": {"is_disabled": True}}


def format_ntfy(notice: AlertNotification, target: NtfyTarget) -> dict[str, Any]:
    """Return the request body for publishing to an ntfy server's root URL."""
    lines = [f"{word} {_format_alert_line(alert)}" for word, alert in _list_labelled_alerts(notice)]
    priority = max(
        (_NTFY_PRIORITIES[alert.severity] for alert in notice.begun), default=_NTFY_PRIORITIES[Severity.INFO]
    )
    message = _join_lines_up_to_limit(lines, _NTFY_LIMIT)
    return {"topic": target.topic, "title": format_title(notice), "message": message, "priority": priority}


def _join_lines_up_to_limit(lines: Sequence[str], limit_bytes: int) -> str:
    """Join as many lines as fit into `limit_bytes`, and append a count of the omitted lines.

    The services measure their limits in different units, of which bytes are the strictest.
    """
    for count in range(min(len(lines), MAX_LINES), 0, -1):
        more = [f"and {len(lines) - count} more: hivemind alert ls"] if lines[count:] else []
        if len((text := "\n".join([*lines[:count], *more])).encode()) <= limit_bytes:
            return text
    return "\n".join(lines).encode()[:limit_bytes].decode(errors="ignore")


def _format_message_with_advice(alert: Alert) -> str:
    kind, subject = alert.topic
    namespace = subject.rpartition("/")[0] or None
    return describe_alert_with_advice(
        {"message": alert.message, "kind": kind, "subject": subject, "namespace": namespace}
    )


def _format_alert_line(alert: Alert) -> str:
    return _to_single_line(f"{make_title(alert)}: {_format_message_with_advice(alert)}")


def format_email(notice: AlertNotification, target: EmailTarget, now_s: float) -> EmailMessage:
    message = EmailMessage()
    message["Subject"] = _sanitize_header(f"[Hivemind] {format_title(notice)}")[:200]
    message["From"] = target.sender
    message["To"] = ", ".join(target.to)
    message["Date"] = formatdate(now_s)
    message["Message-ID"] = make_msgid(domain=target.sender.rpartition("@")[2])
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(
        "\n".join(
            f"{word}: {make_title(alert)}\n    {_format_message_with_advice(alert)}\n"
            f"    {alert.resource}, since {format_utc(alert.created_at_s)}\n"
            for word, alert in _list_labelled_alerts(notice)
        )
    )
    return message


def format_webhook(notice: AlertNotification, receiver: str, now_s: float) -> dict[str, Any]:
    """Return the request body for a generic webhook, in Alertmanager's webhook format, version 4."""
    alerts = [
        *(_to_webhook_alert(alert, "firing", _NO_TIME) for alert in notice.begun),
        *(_to_webhook_alert(alert, "resolved", format_utc(now_s)) for alert in notice.ended),
    ]
    return {
        "version": "4",
        "groupKey": receiver,
        "truncatedAlerts": 0,
        "status": "firing" if notice.begun else "resolved",
        "receiver": receiver,
        "groupLabels": {},
        "commonLabels": _find_common_key_values([alert["labels"] for alert in alerts]),
        "commonAnnotations": _find_common_key_values([alert["annotations"] for alert in alerts]),
        "externalURL": "",
        "alerts": alerts,
    }


def format_alertmanager(notice: AlertNotification, now_s: float) -> list[dict[str, Any]]:
    """Return the request body for Alertmanager's ``POST /api/v2/alerts``."""
    end = format_utc(now_s + ALERTMANAGER_TTL_S)
    return [
        *(_to_alertmanager_alert(alert, end) for alert in (*notice.begun, *notice.lasting)),
        *(_to_alertmanager_alert(alert, format_utc(now_s)) for alert in notice.ended),
    ]


def _to_alertmanager_alert(alert: Alert, end: str) -> dict[str, Any]:
    kind = alert.topic[0]
    return {
        "labels": {
            "alertname": alert.id.partition(".")[0] if kind is None else kind.value,
            "severity": alert.severity.value,
            "resource": alert.resource,
        },
        "annotations": {"summary": alert.message, "title": make_title(alert)},
        "startsAt": format_utc(alert.created_at_s),
        "endsAt": end,
    }


def _to_webhook_alert(alert: Alert, status: str, end: str) -> dict[str, Any]:
    return {"status": status, **_to_alertmanager_alert(alert, end), "generatorURL": "", "fingerprint": alert.id}


def _find_common_key_values(groups: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return dict(set(groups[0].items()).intersection(*(group.items() for group in groups))) if groups else {}


def _list_labelled_alerts(notice: AlertNotification) -> Iterator[tuple[str, Alert]]:
    for alert in notice.begun:
        yield alert.severity.value.upper(), alert
    for alert in notice.ended:
        yield "RESOLVED", alert


def _to_single_line(text: str) -> str:
    """Collapse `text` to a single line, truncated to `MAX_LINE_LENGTH`."""
    text = " ".join(text.split())
    return text if len(text) <= MAX_LINE_LENGTH else f"{text[: MAX_LINE_LENGTH - 1]}…"


def _sanitize_header(text: str) -> str:
    """Sanitize `text` for use in an email header.

    EmailMessage would decode encoded words such as ``=?utf-8?q?=0A?=`` (RFC 2047), and write the resulting line breaks
    unescaped.
    """
    return "".join(char if char.isprintable() else " " for char in text).replace("=?", "= ?")


def _escape_for_slack(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")

"""Sends alert emails through an SMTP server."""

import base64
import smtplib
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from email.message import EmailMessage

from msgspec import Struct

from consensus.model.alert_receiver import EmailTarget
from runtime.outgoing_tls import make_client_context

TIMEOUT_S = 15.0
_AUTH_SUCCEEDED, _AUTH_CONTINUE = 235, 334


class XOAuth2Credentials(Struct, frozen=True):
    """XOAUTH2 credentials: a mailbox and its OAuth 2 access token."""

    user: str
    token: str


def send_email(
    message: EmailMessage, target: EmailTarget, addresses: Sequence[str], login: bytes | XOAuth2Credentials | None
) -> str:
    """Send `message` through the first of `addresses` that accepts a connection.

    The server's certificate must be valid for the target's host. Returns a description of the refused recipients, or ""
    if there are none. This call blocks. Raises OSError or smtplib.SMTPException.
    """
    server: smtplib.SMTP
    if target.tls == "tls":
        server = smtplib.SMTP_SSL(timeout=TIMEOUT_S, context=make_client_context())
    else:
        server = smtplib.SMTP(timeout=TIMEOUT_S)
    # The name that certificates are checked against; `connect` does not set it.
    server._host = target.host  # type: ignore[attr-defined]
    with closing(server):
        _connect_to_first_reachable(server, addresses, target.port)
        if target.tls == "starttls":
            server.starttls(context=make_client_context())
        if isinstance(login, XOAuth2Credentials):
            _log_in_with_token(server, login)
        elif login is not None:
            _log_in_with_password(server, login.strip())
        try:
            refused = server.send_message(message)
        except smtplib.SMTPRecipientsRefused as error:
            raise smtplib.SMTPException(_describe_refused_recipients(error.recipients)) from error
        # The server has accepted the message. Raising an error from here on would only cause a duplicate.
        with suppress(OSError):
            server.quit()
        return _describe_refused_recipients(refused)


def _log_in_with_token(server: smtplib.SMTP, login: XOAuth2Credentials) -> None:
    """Authenticate with XOAUTH2.

    The token is sent on its own line, because it exceeds the maximum length of a command (RFC 4954).
    """
    server.ehlo_or_helo_if_needed()
    if "XOAUTH2" not in server.esmtp_features.get("auth", "").upper().split():
        raise smtplib.SMTPException("the server does not offer AUTH XOAUTH2, which `oauth2` needs")
    code, answer = server.docmd("AUTH XOAUTH2")
    if code == _AUTH_CONTINUE:
        text = f"user={login.user}\x01auth=Bearer {login.token}\x01\x01"
        code, answer = server.docmd(base64.b64encode(text.encode()).decode())
    if code == _AUTH_CONTINUE:
        # The server has sent the details of an error, and sends its status code after an empty response.
        code, answer = server.docmd("")
    if code != _AUTH_SUCCEEDED:
        raise smtplib.SMTPAuthenticationError(code, answer)


def _log_in_with_password(server: smtplib.SMTP, login: bytes) -> None:
    """Authenticate with `login`, which has the form ``user:password``.

    Non-ASCII credentials are sent manually, because smtplib supports only ASCII although SASL allows UTF-8.
    """
    user, _, password = login.partition(b":")
    if login.isascii():
        server.login(user.decode(), password.decode())
        return
    server.ehlo_or_helo_if_needed()
    offered = server.esmtp_features.get("auth", "").upper().split()
    if "PLAIN" in offered:
        # RFC 4616
        code, answer = server.docmd("AUTH PLAIN", base64.b64encode(b"\0" + user + b"\0" + password).decode())
    elif "LOGIN" in offered:
        code, answer = server.docmd("AUTH LOGIN")
        for part in (user, password):
            if code == _AUTH_CONTINUE:
                code, answer = server.docmd(base64.b64encode(part).decode())
    else:
        raise smtplib.SMTPException(
            "the credentials are not ASCII, and the server offers neither AUTH PLAIN nor AUTH LOGIN"
        )
    if code != _AUTH_SUCCEEDED:
        raise smtplib.SMTPAuthenticationError(code, answer)


def _describe_refused_recipients(recipients: Mapping[str, tuple[int, bytes]]) -> str:
    return ", ".join(f"{name}: {code} {text.decode('utf-8', 'replace')}" for name, (code, text) in recipients.items())


def _connect_to_first_reachable(server: smtplib.SMTP, addresses: Sequence[str], port: int) -> None:
    for address in addresses[:-1]:
        try:
            server.connect(address, port)
        except OSError:
            continue
        return
    server.connect(addresses[-1], port)

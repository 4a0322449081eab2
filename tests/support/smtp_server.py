"""An SMTP server in a thread, with a login and a certificate of its own."""

import base64
import socketserver
import ssl
import threading
from contextlib import ExitStack, suppress
from email import message_from_bytes, policy
from email.message import EmailMessage
from types import TracebackType


class SmtpServer:
    """
    Attributes:
        messages: those that it has taken.
        recipients: for each of them.
        logins: accepted ones, as `user:password`.
        farewell: its answer to QUIT.

    It refuses mail to `nobody`.

    Args:
        context: the certificate; None: it offers no encryption.
        login: the only one that it accepts, `user:password`; "" if it asks for none.
        from_the_start: whether it encrypts before its greeting, instead of by STARTTLS.
        mechanism: of the login: PLAIN or LOGIN. With ``LOGIN XOAUTH2``, as Microsoft 365 offers, `login` is
            `user:token`, and passwords are refused.
    """

    def __init__(
        self,
        context: ssl.SSLContext | None = None,
        login: str = "",
        *,
        from_the_start: bool = False,
        host: str = "127.0.0.1",
        mechanism: str = "PLAIN",
    ) -> None:
        self.messages: list[EmailMessage] = []
        self.recipients: list[list[str]] = []
        self.logins: list[str] = []
        outer = self

        class Session(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                # A client that refuses the certificate ends the connection.
                with suppress(ssl.SSLError, ConnectionError), ExitStack() as stack:
                    outer._serve(self, stack)

        self.context = context
        self.from_the_start = from_the_start
        self.login = login
        self.mechanism = mechanism
        self.farewell = "221 bye"
        self._server = socketserver.ThreadingTCPServer((host, 0), Session)
        self._server.daemon_threads = True
        self.port = self._server.server_address[1]

    def __enter__(self) -> SmtpServer:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _serve(self, session: socketserver.StreamRequestHandler, stack: ExitStack) -> None:
        stream, is_encrypted, is_logged_in = session.rfile, False, not self.login
        recipients: list[str] = []

        def encrypt() -> None:
            nonlocal stream, is_encrypted
            assert self.context is not None
            session.connection = stack.enter_context(self.context.wrap_socket(session.connection, server_side=True))
            stream, is_encrypted = stack.enter_context(session.connection.makefile("rb")), True

        def say(*lines: str) -> None:
            session.connection.sendall("".join(f"{line}\r\n" for line in lines).encode())

        if self.from_the_start:
            encrypt()
        say("220 mail.test ESMTP")
        while line := stream.readline().decode(errors="replace").strip():
            word, _, rest = line.partition(" ")
            match word.upper():
                case "EHLO":
                    offers = ["STARTTLS"] * (self.context is not None and not is_encrypted)
                    offers += [f"AUTH {self.mechanism}"] * bool(self.login and (is_encrypted or self.context is None))
                    say("250-mail.test", *(f"250-{offer}" for offer in offers), "250 8BITMIME")
                case "STARTTLS" if self.context is not None:
                    say("220 go ahead")
                    encrypt()
                case _ if len(line) > 510 and word.upper() == "AUTH":
                    say("500 line too long")
                case "AUTH" if rest == "XOAUTH2":
                    say("334 ")
                    user, _, token = self.login.partition(":")
                    given = base64.b64decode(stream.readline()).decode()
                    is_logged_in = given == f"user={user}\x01auth=Bearer {token}\x01\x01"
                    if not is_logged_in:
                        say(f"334 {base64.b64encode(b'{}').decode()}")
                        stream.readline()
                    say(
                        "235 2.7.0 Authentication successful"
                        if is_logged_in
                        else "535 5.7.3 Authentication unsuccessful"
                    )
                case "AUTH" if "XOAUTH2" in self.mechanism:
                    say("535 5.7.139 Authentication unsuccessful, basic authentication is disabled.")
                case "AUTH":
                    parts = rest.split()[1:]
                    while rest.startswith("LOGIN") and len(parts) < 2:
                        say("334 ")
                        parts.append(stream.readline().decode())
                    given = b"\0".join(map(base64.b64decode, parts)).decode().removeprefix("\0").replace("\0", ":")
                    is_logged_in = given == self.login
                    if is_logged_in:
                        self.logins.append(given)
                    say("235 welcome" if is_logged_in else "535 wrong password")
                case "MAIL":
                    recipients = []
                    say("250 ok" if is_logged_in else "530 log in first")
                case "RCPT" if "<nobody@" in rest:
                    say("550 no such user")
                case "RCPT":
                    recipients.append(rest[rest.index("<") + 1 : rest.index(">")])
                    say("250 ok")
                case "DATA":
                    say("354 go on")
                    lines = []
                    while (each := stream.readline()) != b".\r\n":
                        lines.append(each.removeprefix(b"."))
                    message = message_from_bytes(b"".join(lines), policy=policy.default)
                    assert isinstance(message, EmailMessage)
                    self.messages.append(message)
                    self.recipients.append(recipients)
                    say("250 taken")
                case "QUIT":
                    say(self.farewell)
                    return
                case _:
                    say("250 ok")

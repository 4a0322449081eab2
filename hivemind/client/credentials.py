"""Credentials of a client: a token (JWT or API key), or a username and password."""

from binascii import b2a_base64

from msgspec import Struct


class Token(Struct, frozen=True):
    token: str

    @property
    def header(self) -> str:
        return f"Bearer {self.token}"


class Basic(Struct, frozen=True):
    username: str
    password: str

    @property
    def header(self) -> str:
        return "Basic " + b2a_base64(f"{self.username}:{self.password}".encode(), newline=False).decode()


Credentials = Token | Basic

"""The passwords, domains and settings of an installation."""

from __future__ import annotations

import base64
import hmac
import re
import string
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from api.formats.catalog.model import TemplateVariable
from api.repeatable import RANDOM, branch
from consensus.model.expansion import spend
from consensus.model.secret_references import PREFIX, SHORTEST, expand

LETTERS = string.ascii_letters + string.digits
LOWERCASE = string.ascii_lowercase + string.digits
CENTURY_S = 100 * 365 * 86400
_SECRET = re.compile(r"(PASS(WORD|WD|PHRASE)?|SECRET|TOKEN|KEY|SALT)S?\Z|SECRET_KEY", re.IGNORECASE)
_VALUES_PER_VARIABLE = 20
_VALUES_PER_DRAW = 4
_NO_DOMAIN = "example.com"


class Installed(msgspec.Struct, frozen=True):
    """What an installed stack uses, and must keep even where a new install would get something else.

    Attributes:
        hosts: those of the routes that it got from its template.
        variables: the lines of its ``.env``.
    """

    hosts: frozenset[str] = frozenset()
    variables: frozenset[str] = frozenset()


class Values:
    """Gives a reader the value of each variable, and notes which ones it has asked for.

    The text of a secret is a reference (`consensus.model.secret_references`), so that the files do not hold it.

    Attributes:
        plain, secret: the values that were given or generated, with those of earlier installations.
        variables: those that were asked for, by name.
        hosts: the domains that were given out.
        can_use_domain: whether the template has routes that it gets only with a domain.
    """

    def __init__(
        self,
        stack: str,
        domain: str,
        now_s: float,
        *,
        given: Mapping[str, str] = {},
        plain: Mapping[str, str] = {},
        secret: Mapping[str, str] = {},
        installed: Installed | None = None,
    ) -> None:
        self.stack, self.domain, self.now_s = stack, domain, now_s
        self.plain, self.secret = dict(plain), dict(secret)
        self.variables: dict[str, TemplateVariable] = {}
        self.hosts: set[str] = set()
        self.shown_domain = domain or _NO_DOMAIN
        self.can_use_domain = False
        self.installed = installed or Installed()
        self._given = given

    def generate(self, name: str, make: Callable[[], str], *, is_secret: bool = True) -> str:
        """Return the text for a variable whose first value `make` returns."""
        self.variables[name] = TemplateVariable(name=name, is_generated=True, is_secret=is_secret)
        known = self._find(name, is_secret)
        with branch(f"{self.stack}/{name}"):
            return self._keep(name, make(), is_secret) if known is None else known

    def choose(self, name: str, default: str, *, is_required: bool = False) -> str:
        """Return the text for a setting. A required one that has no value gets a placeholder: see `missing`."""
        is_secret = _SECRET.search(name) is not None
        variable = TemplateVariable(name=name, default=default, is_required=is_required, is_secret=is_secret)
        if is_required or name not in self.variables:
            self.variables[name] = variable
        known = self._find(name, is_secret)
        return (known or "1") if is_required else default if known is None else known

    def name_host(self, name: str, label: str) -> str:
        """Return the domain in the variable `name`: the app's own, or with a `label` a name below it."""
        label = re.sub(r"[^a-z0-9]+", "-", label.lower())[:63].strip("-")
        host = self.choose(name, f"{label}.{self.shown_domain}") if label else self.shown_domain
        self.hosts.add(host)
        return host

    def offer_domain(self) -> bool:
        """Return whether there is a domain, for routes that a template can be installed without."""
        self.can_use_domain = True
        return bool(self.domain or self.hosts)

    def reveal(self, text: str) -> str:
        """Return `text` with the values of its references."""
        return expand(text, {PREFIX + name: value for name, value in self.secret.items()})

    @property
    def missing(self) -> list[TemplateVariable]:
        """The required variables without a value, after ``domain`` if that is needed and missing."""
        domain = [TemplateVariable(name="domain", is_required=True)] if self.hosts and not self.domain else []
        required = (each for each in self.variables.values() if each.is_required)
        return [*domain, *(each for each in required if not self._find(each.name, each.is_secret))]

    def _find(self, name: str, is_secret: bool) -> str | None:
        spend(size=len(name), values=_VALUES_PER_VARIABLE)
        if name in self._given:
            return self._keep(name, self._given[name], is_secret)
        key = _make_key(name)
        return f"$({PREFIX}{key})" if key in self.secret else self.plain.get(key)

    def _keep(self, name: str, value: str, is_secret: bool) -> str:
        spend(size=len(value))
        key = _make_key(name)
        if is_secret and len(value) >= SHORTEST:
            self.plain.pop(key, None)
            self.secret[key] = value
            return f"$({PREFIX}{key})"
        self.secret.pop(key, None)
        self.plain[key] = value
        return value


def is_within(host: str, domain: str) -> bool:
    """Return whether `host` is `domain` or a name below it."""
    return f".{host}".endswith(f".{domain}")


def _make_key(name: str) -> str:
    return re.sub(r"\W", "_", name, flags=re.ASCII)


def make_text(length: int, alphabet: str = LETTERS) -> str:
    spend(values=_VALUES_PER_DRAW * length)
    return "".join(RANDOM.choice(alphabet) for _ in range(length))


def make_user(length: int, alphabet: str = LOWERCASE) -> str:
    """Return a random name that begins with a letter, as databases and Linux want it."""
    return RANDOM.choice(string.ascii_lowercase) + make_text(length - 1, alphabet)


def make_base64(size: int) -> str:
    return base64.b64encode(RANDOM.randbytes(size)).decode()


def make_hex(length: int) -> str:
    return make_text(length, "0123456789abcdef")


def sign_token(claims: Mapping[str, Any], key: str) -> str:
    """Return a JWT with HS256. PyJWT objects to the short keys that some templates have."""

    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(msgspec.json.encode(part)) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(hmac.digest(key.encode(), signed, "sha256"))).decode()

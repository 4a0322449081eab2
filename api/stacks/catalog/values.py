"""Provide the variable values (passwords, domains and settings) for installing an app catalog template."""

import base64
import hmac
import re
import string
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from api.seeded_random import RANDOM, use_derived_sequence
from api.stacks.catalog.model import TemplateVariable
from consensus.encoding.expansion_limits import spend
from consensus.model.secret_references import MIN_SECRET_LENGTH, PREFIX, expand_references

LETTERS = string.ascii_letters + string.digits
LOWERCASE = string.ascii_lowercase + string.digits
CENTURY_S = 100 * 365 * 86400
_SECRET = re.compile(r"(PASS(WORD|WD|PHRASE)?|SECRET|TOKEN|KEY|SALT)S?\Z|SECRET_KEY", re.IGNORECASE)
_VALUES_PER_VARIABLE = 20
_VALUES_PER_DRAW = 4
_NO_DOMAIN = "example.com"


class InstalledValues(msgspec.Struct, frozen=True):
    """The hostnames and variables that an installed stack already uses.

    An update must keep them, even where a fresh installation would get different values.

    Attributes:
        hosts: the hostnames of the routes that the stack got from its template.
        variables: the lines of the stack's ``.env`` file.
    """

    hosts: frozenset[str] = frozenset()
    variables: frozenset[str] = frozenset()


class TemplateValues:
    """Supplies variable values to a template parser, and records which variables the parser requested.

    For a secret variable, the returned text is a reference to the secret (see `consensus.model.secret_references`), so
    that the generated files never contain the value.

    Attributes:
        plain, secret: the given or generated values, including values from earlier installations.
        variables: the variables that were requested, by name.
        hosts: the hostnames that were handed out to the parser.
        can_use_domain: whether the template has optional routes, which are only added if a domain is given.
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
        installed: InstalledValues | None = None,
    ) -> None:
        self.stack, self.domain, self.now_s = stack, domain, now_s
        self.plain, self.secret = dict(plain), dict(secret)
        self.variables: dict[str, TemplateVariable] = {}
        self.hosts: set[str] = set()
        self.shown_domain = domain or _NO_DOMAIN
        self.can_use_domain = False
        self.installed = installed or InstalledValues()
        self._given = given

    def resolve_generated_variable(self, name: str, make: Callable[[], str], *, is_secret: bool = True) -> str:
        """Return the text for a generated variable, calling `make` if the variable has no value yet."""
        self.variables[name] = TemplateVariable(name=name, is_generated=True, is_secret=is_secret)
        known = self._find_value(name, is_secret)
        with use_derived_sequence(f"{self.stack}/{name}"):
            return self._store_value(name, make(), is_secret) if known is None else known

    def resolve_user_variable(self, name: str, default: str, *, is_required: bool = False) -> str:
        """Return the text for a user-configurable variable: its given or stored value, or else `default`.

        A required variable without a value gets a placeholder, and is listed in `missing`.
        """
        is_secret = _SECRET.search(name) is not None
        variable = TemplateVariable(name=name, default=default, is_required=is_required, is_secret=is_secret)
        if is_required or name not in self.variables:
            self.variables[name] = variable
        known = self._find_value(name, is_secret)
        return (known or "1") if is_required else default if known is None else known

    def choose_hostname(self, name: str, label: str) -> str:
        """Return the hostname for the variable `name`: the app's domain, or a subdomain if `label` is given."""
        label = re.sub(r"[^a-z0-9]+", "-", label.lower())[:63].strip("-")
        host = self.resolve_user_variable(name, f"{label}.{self.shown_domain}") if label else self.shown_domain
        self.hosts.add(host)
        return host

    def request_optional_domain(self) -> bool:
        """Record that the template has optional routes, and return whether a domain is available for them."""
        self.can_use_domain = True
        return bool(self.domain or self.hosts)

    def expand_secret_references(self, text: str) -> str:
        """Return `text` with its secret references replaced by the secret values."""
        return expand_references(text, {PREFIX + name: value for name, value in self.secret.items()})

    @property
    def missing(self) -> list[TemplateVariable]:
        """The required variables that have no value. ``domain`` comes first if it is needed and was not given."""
        domain = [TemplateVariable(name="domain", is_required=True)] if self.hosts and not self.domain else []
        required = (each for each in self.variables.values() if each.is_required)
        return [*domain, *(each for each in required if not self._find_value(each.name, each.is_secret))]

    def _find_value(self, name: str, is_secret: bool) -> str | None:
        spend(size=len(name), values=_VALUES_PER_VARIABLE)
        if name in self._given:
            return self._store_value(name, self._given[name], is_secret)
        key = _normalise_variable_name(name)
        return f"$({PREFIX}{key})" if key in self.secret else self.plain.get(key)

    def _store_value(self, name: str, value: str, is_secret: bool) -> str:
        spend(size=len(value))
        key = _normalise_variable_name(name)
        if is_secret and len(value) >= MIN_SECRET_LENGTH:
            self.plain.pop(key, None)
            self.secret[key] = value
            return f"$({PREFIX}{key})"
        self.secret.pop(key, None)
        self.plain[key] = value
        return value


def is_within_domain(host: str, domain: str) -> bool:
    """Return whether `host` is `domain` or one of its subdomains."""
    return f".{host}".endswith(f".{domain}")


def _normalise_variable_name(name: str) -> str:
    return re.sub(r"\W", "_", name, flags=re.ASCII)


def make_random_string(length: int, alphabet: str = LETTERS) -> str:
    spend(values=_VALUES_PER_DRAW * length)
    return "".join(RANDOM.choice(alphabet) for _ in range(length))


def make_random_username(length: int, alphabet: str = LOWERCASE) -> str:
    """Return a random user name that begins with a letter, as databases and Linux require."""
    return RANDOM.choice(string.ascii_lowercase) + make_random_string(length - 1, alphabet)


def make_random_base64(size: int) -> str:
    return base64.b64encode(RANDOM.randbytes(size)).decode()


def make_random_hex(length: int) -> str:
    return make_random_string(length, "0123456789abcdef")


def sign_jwt(claims: Mapping[str, Any], key: str) -> str:
    """Return a JWT signed with HS256.

    PyJWT is not used because it objects to the short keys that some templates have.
    """

    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(msgspec.json.encode(part)) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(hmac.digest(key.encode(), signed, "sha256"))).decode()

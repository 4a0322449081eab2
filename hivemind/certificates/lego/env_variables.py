"""Parses and filters the environment variables that lego gets from a secret.

The user who wrote the secret might not be trusted with access to the node. So lego gets only the variables that it
documents for the DNS provider, and none that name a file. As a result, variables that configure the dynamic loader, Go,
lego itself or cloud SDKs are rejected.
"""

import re
from collections.abc import Collection, Mapping
from urllib.parse import quote, quote_plus

from api.compose_syntax.env_file import split_assignments
from api.compose_syntax.errors import ComposeError
from hivemind.certificates.acme import AcmeError

SETTING = "domains.dns_provider_secret"
_DOCUMENTED = re.compile(r'^\s*- "([A-Z0-9_]+)":(.*)$', re.MULTILINE)
_NAMES_FILE = re.compile(r".*_(FILE|PATH|DIR|PROFILE|LOAD_CONFIG)")
_DESCRIBES_FILE = re.compile(r"\bpath\b|\bfile location\b", re.IGNORECASE)
_USUAL_NAME = re.compile(r"[A-Z][A-Z0-9]*(_[A-Z0-9]+)+|[A-Z]{1,8}")
"""The variable names that are safe to quote in an error. Other text before an equals sign may be a base64 token."""
_CONFIDENTIAL = re.compile(r"KEY|SECRET|PASS|TOKEN")
_MIN_REDACTED_LENGTH = 8


def list_allowed_variables(help_text: str) -> list[str]:
    """Return the variables in the output of `lego dnshelp -c PROVIDER`, except those that name a file."""
    documented = _DOCUMENTED.findall(help_text)
    return [name for name, about in documented if not _NAMES_FILE.fullmatch(name) and not _DESCRIBES_FILE.search(about)]


def parse_variables(text: str, allowed: Collection[str]) -> dict[str, str]:
    """Parse lines of `NAME=VALUE`. Quotes around a value are removed, and nothing is expanded.

    Raises:
        AcmeError: a line is malformed, or its name is not in `allowed`. The message never contains a value.
    """
    variables: dict[str, str] = {}
    choices = f"with one of {', '.join(allowed)}"
    try:
        assignments = list(split_assignments(text, raw=True))
    except ComposeError as error:
        raise AcmeError(f"{SETTING}: {error} {choices}") from None
    for each in assignments:
        if each.text is None or "\0" in each.text or each.name not in allowed:
            is_named = each.text is not None and each.name not in allowed and _USUAL_NAME.fullmatch(each.name)
            got = f"; {each.name} is not allowed" if is_named else ""
            raise AcmeError(f"{SETTING}: line {each.line}: expected NAME=VALUE {choices}{got}")
        value = each.text.strip()
        variables[each.name] = value[1:-1] if len(value) > 1 and value[0] == value[-1] in "\"'" else value
    if not variables:
        raise AcmeError(f"{SETTING}: expected a secret with lines of NAME=VALUE, of {', '.join(allowed)}")
    return variables


def redact_variable_values(text: str, variables: Mapping[str, str]) -> str:
    """Redact `text` by replacing the variables' values with their names.

    Providers' error messages may quote URLs that contain tokens.
    """
    names: dict[str, str] = {}
    for name, value in variables.items():
        # Also redact the parts of a value, which may be a list of credentials, a URL with credentials, or JSON.
        pieces = re.split(r'(?<=http)://|(?<=https)://|[\s:,@"]', value)
        parts = [part for part in (value, *pieces) if len(part) >= _MIN_REDACTED_LENGTH]
        for part in [*parts, value] if value and _CONFIDENTIAL.search(name) else parts:
            names |= dict.fromkeys((part, quote(part), quote(part, safe=""), quote_plus(part)), f"${name}")
    if not names:
        return text
    return re.sub("|".join(map(re.escape, sorted(names, key=len, reverse=True))), lambda found: names[found[0]], text)

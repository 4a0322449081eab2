"""Tests Traefik URL patterns against Python's `re`, which agrees with Go on this subset."""

import random
import re
from collections import Counter

import pytest

from api.formats.compose.traefik.url_patterns import ANY_SUFFIX, Unreadable, UrlPattern
from consensus.encoding.expansion_limits import limit_document_expansion

SCHEMES = ("^https?://", "^(https?)://", "^(http|https)://", "https://", "^http://", "^https?:\\/\\/")
HOSTS = (
    "",
    r"www\.",
    r"(?:www\.)?",
    r"(www\.)?a\.test",
    "www.a.test",
    "([^/]+)",
    r"(\w+)\.a[.]test",
    "[a-z.]*",
    r"b\.test",
)
PATHS = ("", "(.*)", "(.+)", "/(.*)", "(/.*)?$", "/?$", "/app$", "/(a|b)/.*", ".*", "(.*)/app", "/app(.*)")
REPLACEMENTS = ("https://b.test/${1}", "${1}://www.${2}", "https://$1$2$3", "$0/x")
RESTS = ("x", "app", "app/", "a/1?q=2", "z/app")


@limit_document_expansion("patterns")
def substitute(regex, url, replacement="$1"):
    return UrlPattern(regex).substitute(url, replacement)


def substitute_by_re(regex, url, replacement):
    if (found := re.search(regex, url)) is None:
        return None
    groups = [found[0], *found.groups(""), "", "", ""]
    filled = re.sub(r"\$\{?(\d)\}?", lambda each: groups[int(each[1])], replacement)
    return url[: found.start()] + filled + url[found.end() :]


def test_a_symbolic_substitution_matches_the_regex_on_every_path():
    rng, outcomes = random.Random(0), Counter()
    for _ in range(1500):
        regex, replacement = "".join(map(rng.choice, (SCHEMES, HOSTS, PATHS))), rng.choice(REPLACEMENTS)
        start = f"{rng.choice(('http', 'https'))}://{rng.choice(('a.test', 'www.a.test'))}/"
        expected = {rest: substitute_by_re(regex, start + rest, replacement) for rest in RESTS}
        assert {rest: substitute(regex, start + rest, replacement) for rest in RESTS} == expected, regex
        try:
            general = substitute(regex, start + ANY_SUFFIX, replacement)
        except Unreadable:
            outcomes["undecided"] += 1
            continue
        outcomes["unmatched" if general is None else "matched"] += 1
        assert {rest: general and general.replace(ANY_SUFFIX, rest) for rest in RESTS} == expected, regex
    assert min(outcomes[each] for each in ("undecided", "unmatched", "matched")) > 100


@pytest.mark.parametrize(
    "regex",
    ["", "(a", "a)", "(a+)+", "a{2}", "(?i)a", "a*?", "[a", "\\", r"\b", "?", "a?" * 9, ".*" * 20 + "!", "a" * 999],
)
def test_unsupported_and_expensive_patterns_are_rejected(regex):
    with pytest.raises(Unreadable):
        substitute(regex, "https://" + "a" * 60)

"""Prints the copyright file of a package that bundles Python distributions: python -m scripts.copyright SITE_PACKAGES

Each distribution's licence must be one of `ALLOWED`: they permit the distribution under Hivemind's own licence.
"""

import re
import sys
from collections.abc import Iterator
from importlib.metadata import Distribution, distributions

ALLOWED = ("Apache", "BSD", "ISC", "MIT", "PSF")
_TEXT = re.compile(r"(licen[cs]e|copying|notice)[^/]*$", re.IGNORECASE)
_OWN = "hivemind"
_HEAD = """\
Hivemind is licensed under the Apache License 2.0: see /usr/share/common-licenses/Apache-2.0.

It contains Python and the libraries that Python needs, as built by conda-forge. Their licences are in
/opt/hivemind/python/licenses. SQLite is in the public domain, and GCC's runtime libraries are under the GPL 3 with the
GCC Runtime Library Exception.

This package also contains the following Python distributions, each under its own licence.
"""


class LicenceProblem(Exception):
    """A distribution's licence is missing or not known to be compatible."""


def licence(distribution: Distribution) -> str:
    """Return the licence by the metadata's expression, classifiers or free text, else by the title of its file."""
    about = distribution.metadata.json
    names = [line.rpartition(" :: ")[2] for line in about.get("classifier", []) if line.startswith("License ::")]
    terms = about.get("license_expression") or " or ".join(names) or about.get("license", "")
    return str(terms or next(texts(distribution), "")).partition("\n")[0]


def texts(distribution: Distribution) -> Iterator[str]:
    for file in distribution.files or ():
        if ".dist-info/" in str(file) and _TEXT.search(str(file)):
            yield file.read_text().strip()


def notices(found: list[Distribution]) -> Iterator[str]:
    """Raises LicenceProblem."""
    for distribution in sorted(found, key=lambda each: each.name.lower()):
        if distribution.name == _OWN:
            continue
        terms = licence(distribution)
        if not all(any(word in part for word in ALLOWED) for part in terms.split(" AND ")):
            raise LicenceProblem(f"{distribution.name}: its licence is {terms or 'not named'}, expected {ALLOWED}")
        yield "\n\n".join((f"{'=' * 80}\n{distribution.name} {distribution.version}: {terms}", *texts(distribution)))


if __name__ == "__main__":
    try:
        print("\n\n".join((_HEAD.strip(), *notices(list(distributions(path=[sys.argv[1]]))))))
    except LicenceProblem as problem:
        sys.exit(f"error: {problem}")

"""Results of vulnerability scans of container images."""

import enum
import zlib
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Annotated

import msgspec
from msgspec import Meta, Struct, field

from consensus.model.image import known_digest, repository

LOCAL = "local"
"""The placeholder registry name for images that were built or loaded on a node."""
_MAX_EXAMPLES = 5
_REGISTRY_ALIASES = {"index.docker.io": "docker.io", "registry-1.docker.io": "docker.io"}


class Severity(enum.IntEnum):
    """Trivy's severity levels. UNKNOWN means that the vulnerability has not been rated yet."""

    UNKNOWN = 0
    LOW = 1
    MEDIUM = 2
    HIGH = 3
    CRITICAL = 4

    @property
    def display_name(self) -> str:
        """The name shown to API clients, such as ``High``."""
        return self.name.capitalize()

    @classmethod
    def of(cls, word: str) -> Severity:
        """Parse a severity name, ignoring case. Raises KeyError if the name is unknown."""
        return cls[word.upper()]


SeverityWord = Annotated[str, Meta(pattern=r"(?i)^(unknown|low|medium|high|critical)$")]


class ImageVulnerability(Struct, frozen=True, array_like=True, order=True):
    """A vulnerability found in an image. `fixable` is true if an affected package has a fixed version."""

    id: str
    severity: Severity
    fixable: bool


class PackageVulnerability(Struct, frozen=True, kw_only=True):
    """A vulnerability in one package of an image. `fixed_version` is "" if no fix exists yet."""

    id: str
    title: str
    description: str
    severity: Severity
    package: str
    version: str
    fixed_version: str


class UnidentifiedArchives(Struct, frozen=True, kw_only=True):
    """The Java archives in an image that the scanner could not identify. Their vulnerabilities are unknown.

    Attributes:
        examples: the file names of some of the archives.
        looked_up: whether the scanner consulted its Java database. If so, the unidentified archives are mostly the
            application's own.
    """

    count: int
    examples: list[str]
    looked_up: bool

    def describe(self) -> str:
        names = ", ".join(self.examples)
        reason = "" if self.looked_up else " for lack of the Java database"
        if self.count == 1:
            return f"the Java archive {names} was not identified{reason}"
        some = ", such as" if self.count > len(self.examples) else ":"
        return f"{self.count} Java archives were not identified{reason}{some} {names}"


class ImageScan(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of an image's latest vulnerability scan, reduced to the data that policies need.

    Attributes:
        key: identifies the image; see `scan_key`.
        image: the name under which the image was scanned.
        node_id: the node that ran the scan.
        data_updated_at_s: when the vulnerability database was last updated.
        system: the image's Linux distribution, such as ``debian 12.1``; "" if there is none.
        packages: how many packages the scanner recognised.
        packed: the compressed findings; see `compress_findings`.
        later: the ids of findings that were not reported for this image with an earlier vulnerability database.
        unidentified: the Java archives that the scanner could not identify; None if there are none.
    """

    key: str
    image: str
    node_id: str
    scanned_at_s: float
    data_updated_at_s: float
    system: str = ""
    packages: int = 0
    packed: bytes = b""
    later: list[str] = field(default_factory=list)
    unidentified: UnidentifiedArchives | None = None

    @property
    def findings(self) -> tuple[ImageVulnerability, ...]:
        return unpack(self.packed)

    @property
    def is_partial(self) -> bool:
        """Whether the scan may have missed public libraries because the node had no Java database."""
        return self.unidentified is not None and not self.unidentified.looked_up


def summarize_unidentified_archives(names: Sequence[str], *, looked_up: bool) -> UnidentifiedArchives | None:
    """Summarize unidentified Java archives as a count and a few examples. Return None if there are none."""
    examples = [name[:100] for name in names[:_MAX_EXAMPLES]]
    return UnidentifiedArchives(count=len(names), examples=examples, looked_up=looked_up) if names else None


def describe_coverage_gaps(scan: ImageScan) -> list[str]:
    """Return messages that describe what the scan could not cover.

    These caveats are shown wherever an image is reported as compliant.
    """
    gaps = [] if scan.packages else ["no packages were recognised in this image, so that nothing is known of it"]
    return gaps if scan.unidentified is None else [*gaps, scan.unidentified.describe()]


def scan_key(image: str, digest: str = "") -> str:
    """Return the key under which an image's scan is stored: its digest, or else its full name and tag."""
    known = known_digest(image, digest)
    return known or f"{repository(image)}:{image.rpartition('/')[2].partition(':')[2] or 'latest'}"


def registry_of(image: str, digest: str = "") -> str:
    """Return the host of the registry that resolved the image, or LOCAL if the image has no digest."""
    if known_digest(image, digest) is None:
        return LOCAL
    host = repository(image).partition("/")[0]
    return _REGISTRY_ALIASES.get(host, host)


def merge_package_vulnerabilities(vulnerabilities: Iterable[PackageVulnerability]) -> list[ImageVulnerability]:
    """Return one finding per vulnerability, even if the vulnerability affects several packages."""
    found: dict[str, ImageVulnerability] = {}
    for one in vulnerabilities:
        known = found.get(one.id, ImageVulnerability(one.id, one.severity, False))
        found[one.id] = ImageVulnerability(
            one.id, max(known.severity, one.severity), known.fixable or bool(one.fixed_version)
        )
    return sorted(found.values())


def compress_findings(findings: Iterable[ImageVulnerability]) -> bytes:
    """Serialize and compress findings for storage.

    Images with compilers have thousands of findings, mostly in kernel headers. Compression shrinks them from 60 KB to
    15 KB.
    """
    return zlib.compress(msgspec.msgpack.encode(list(findings)))


@lru_cache(maxsize=256)
def unpack(packed: bytes) -> tuple[ImageVulnerability, ...]:
    return msgspec.msgpack.decode(zlib.decompress(packed), type=tuple[ImageVulnerability, ...]) if packed else ()


def severity_counts(findings: Iterable[ImageVulnerability]) -> dict[Severity, int]:
    """Return the number of findings per severity, highest severity first."""
    found = [finding.severity for finding in findings]
    return {severity: found.count(severity) for severity in reversed(Severity)}

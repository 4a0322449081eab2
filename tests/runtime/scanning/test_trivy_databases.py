"""Tests Trivy database downloads from a mirror, and use of the old database while the mirror is unreachable."""

import io
import os
import tarfile
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from runtime.container_access import ScannerMissing
from runtime.scanning.trivy import Trivy
from runtime.scanning.trivy_databases import OFF, RETRY_S, JavaDatabase, VulnerabilityDatabase, derive_java_repository
from tests.support.debian_images import ADVISORIES
from tests.support.registry import Registry
from tests.support.trivy import VARIABLE
from tests.support.trivy_db import write_trivy_db

pytestmark = pytest.mark.trivy

_LAYER = "application/vnd.aquasec.trivy.db.layer.v1.tar+gzip"
DAY_S = 86400.0


def _pack_database(folder: Path, updated_s: float) -> bytes:
    write_trivy_db(folder, ADVISORIES, updated=datetime.fromtimestamp(updated_s, UTC))
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        for name in ("trivy.db", "metadata.json"):
            tar.add(folder / "db" / name, name)
    return archive.getvalue()


async def test_the_database_is_updated_when_it_is_due(tmp_path: Path) -> None:
    start_s = now_s = float(int(time.time()))
    with Registry() as registry:
        registry.push_artifact("trivy-db:2", _LAYER, _pack_database(tmp_path / "first", start_s), title="db.tar.gz")
        trivy = Trivy(os.environ[VARIABLE], tmp_path / "trivy")
        database = VulnerabilityDatabase(trivy, f"{registry.host}/trivy-db:2", now_s=lambda: now_s)
        assert await database.ensure_up_to_date() == start_s
        asked = len(registry.asked)
        assert await database.ensure_up_to_date() == start_s
        assert len(registry.asked) == asked
        assert {path.name for path in trivy.folder.iterdir()} == {"db"}

        registry.push_artifact(
            "trivy-db:2", _LAYER, _pack_database(tmp_path / "second", start_s + DAY_S), title="db.tar.gz"
        )
        now_s += DAY_S + 1
        assert await database.ensure_up_to_date() == start_s + DAY_S

        # A mirror that lags is not asked again for each scan.
        now_s += DAY_S
        await database.ensure_up_to_date()
        asked = len(registry.asked)
        await database.ensure_up_to_date()
        assert len(registry.asked) == asked
    now_s += 4 * DAY_S
    assert await database.ensure_up_to_date() == start_s + DAY_S
    assert database.warning.startswith("the vulnerability database is 5 days old: Trivy failed: ")
    assert RETRY_S < DAY_S


async def test_without_a_database_the_reason_is_given(tmp_path: Path) -> None:
    with Registry() as registry:
        trivy = Trivy(os.environ[VARIABLE], tmp_path / "trivy")
        database = VulnerabilityDatabase(trivy, f"{registry.host}/none:2", now_s=time.time)
        assert database.unavailable_reason == ""
        with pytest.raises(ScannerMissing, match=r"there is no vulnerability database: Trivy failed: .*none"):
            await database.ensure_up_to_date()
    closed = VulnerabilityDatabase(trivy, OFF, now_s=time.time)
    assert closed.unavailable_reason.startswith("there is no vulnerability database; ")


async def test_the_java_database_does_not_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(JavaDatabase, "_needed_bytes", 1 << 60)
    database = JavaDatabase(Trivy(None, tmp_path / "trivy"), "127.0.0.1:1/trivy-java-db:1", now_s=time.time)
    assert await database.download_if_due() is None
    assert "GiB of free disk space" in database.warning


@pytest.mark.parametrize(
    ("repository", "java"),
    [
        (None, None),
        (OFF, OFF),
        ("mirror.example:5000/trivy-db:2", "mirror.example:5000/trivy-java-db:1"),
        ("mirror.example/aquasec/trivy-db", "mirror.example/aquasec/trivy-java-db:1"),
        ("mirror.example/vulnerabilities:2", OFF),
    ],
)
def test_the_java_database_is_stored_alongside_the_main_one(repository: str | None, java: str | None) -> None:
    assert derive_java_repository(repository) == java

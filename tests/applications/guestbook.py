"""A Django project that is built from a Dockerfile, with migrations, uploads, a Celery worker and a scheduler."""

import hashlib
import re
from pathlib import Path
from typing import Any

from tests.applications.application import Application, make_content
from tests.applications.images import RELEASE_LABEL
from tests.applications.visitor import WAIT_S
from tests.support.waiting import wait_until

_MIGRATION = """from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("book", "{previous}")]
    operations = [
        migrations.RunSQL("SELECT pg_sleep({seconds})"),
        migrations.AddField("Tick", "{column}", models.TextField(null=True)),
    ]
"""


class Guestbook(Application):
    name, images, port = "guestbook", ("python:3.11", "postgres:18", "redis:7"), 8000

    def set_up(self) -> None:
        # Django accepts this origin only if the proxy reports the scheme and keeps the host.
        token = self.visitor.get("/").raise_for_status().json()["token"]
        self.visitor.headers.update({"X-CSRFToken": token, "Origin": f"https://{self.visitor.domain}"})

    def run_journey(self) -> None:
        ticks = len(self.list_ticks())
        checksum = hashlib.sha256(make_content(self.write())).hexdigest()
        wait_until(
            lambda: checksum in self.visitor.get("/entries").raise_for_status().text, WAIT_S, "the worker", poll_s=1
        )
        wait_until(lambda: len(self.list_ticks()) > ticks, WAIT_S, "the scheduler", poll_s=1)

    def store(self, key: str) -> None:
        self.visitor.post("/entries", data={"name": key}, files={"file": (key, make_content(key))}).raise_for_status()

    def read_keys(self) -> list[str]:
        entries = self.visitor.get("/entries").raise_for_status().json()["entries"]
        for entry in entries:
            assert self.visitor.get(entry["url"]).raise_for_status().content == make_content(entry["name"])
        return [entry["name"] for entry in entries]

    def list_ticks(self) -> list[dict[str, Any]]:
        return list(self.visitor.get("/").raise_for_status().json()["ticks"])


def write_release(project: Path, release: int, migration_s: float = 0) -> None:
    """Change the source, so that the home page needs a column that a new migration adds."""
    column, migrations = f"added_in_{release}", project / "book/migrations"
    text = _MIGRATION.format(previous=max(migrations.glob("0*.py")).stem, seconds=migration_s, column=column)
    (migrations / f"{release:04}_column.py").write_text(text)
    with (project / "book/models.py").open("a") as models:
        models.write(f"    {column} = models.TextField(null=True)\n")
    dockerfile = project / "Dockerfile"
    dockerfile.write_text(re.sub(rf"{RELEASE_LABEL}=\d+", f"{RELEASE_LABEL}={release}", dockerfile.read_text()))

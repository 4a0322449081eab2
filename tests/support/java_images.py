"""An image of a Spring Boot application, and a Java database that knows its libraries.

The manifests have the fields of the real archives, which have no pom.properties except for Log4j's.
"""

import hashlib
import io
import json
import sqlite3
import tarfile
import zipfile
from collections.abc import Mapping
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path

from tests.support.built_once import built_once
from tests.support.images import image_archive, image_config
from tests.support.trivy_db import Advisory

SPRING_APP = "spring:old"
SPRING4SHELL, LOG4SHELL, GHOSTCAT = "CVE-2022-22965", "CVE-2021-44228", "CVE-2020-1938"
ADVISORIES = {
    "maven::GitHub Security Advisory Maven": {
        "org.springframework:spring-beans": {SPRING4SHELL: Advisory("critical", fixed="5.3.18")},
        "org.apache.logging.log4j:log4j-core": {LOG4SHELL: Advisory("critical", fixed="2.15.0")},
        "org.apache.tomcat.embed:tomcat-embed-core": {GHOSTCAT: Advisory("critical", fixed="9.0.31")},
    }
}
_MANIFEST = "META-INF/MANIFEST.MF"


def _zip(files: Mapping[str, bytes | str]) -> bytes:
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as jar:
        for name, content in files.items():
            jar.writestr(zipfile.ZipInfo(name), content)
    return archive.getvalue()


_SPRING = _zip({_MANIFEST: "Implementation-Title: spring-beans\nImplementation-Version: 5.3.17\n"})
_TOMCAT = _zip({_MANIFEST: "Bundle-Name: tomcat-embed-core\n"})
_LOG4J = _zip({"META-INF/pom.properties": "groupId=org.apache.logging.log4j\nartifactId=log4j-core\nversion=2.14.1\n"})
_OWN = _zip(
    {_MANIFEST: "Implementation-Vendor-Id: com.example\nImplementation-Title: own\nImplementation-Version: 1\n"}
)


@built_once
def spring_archive() -> bytes:
    """Return a `docker load` archive of SPRING_APP. It also has archives that no database knows, and damaged ones."""
    libraries = {
        "spring-beans-5.3.17.jar": _SPRING,
        "tomcat-embed-core-9.0.30.jar": _TOMCAT,
        "log4j-core-2.14.1.jar": _LOG4J,
        "own-1.jar": _OWN,
        "torn.jar": b"PK",
    }
    files = {"app/app.jar": _zip({f"BOOT-INF/lib/{name}": jar for name, jar in libraries.items()}), "app/x.war": b"PK"}
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return image_archive(SPRING_APP, layer.getvalue(), image_config(layer.getvalue(), {"Cmd": ["java"]}))


def write_java_db(folder: Path, *, updated: datetime) -> None:
    """Write the two files of a database that knows Spring by its checksum, and Tomcat by its name.

    Source: trivy-java-db, pkg/db.
    """
    folder.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(folder / "trivy-java.db")) as index, index:
        index.execute("CREATE TABLE artifacts(id INTEGER PRIMARY KEY, group_id TEXT, artifact_id TEXT)")
        index.execute("CREATE TABLE indices(artifact_id INTEGER, version TEXT, sha1 BLOB, archive_type TEXT)")
        for key, group, name, version, content in (
            (1, "org.springframework", "spring-beans", "5.3.17", _SPRING),
            (2, "org.apache.tomcat.embed", "tomcat-embed-core", "9.0.30", b"another build"),
        ):
            index.execute("INSERT INTO artifacts VALUES (?, ?, ?)", (key, group, name))
            index.execute("INSERT INTO indices VALUES (?, ?, ?, 'jar')", (key, version, hashlib.sha1(content).digest()))
    times = {"UpdatedAt": updated.isoformat(), "NextUpdate": (updated + timedelta(days=3)).isoformat()}
    (folder / "metadata.json").write_text(json.dumps({"Version": 1, **times}))

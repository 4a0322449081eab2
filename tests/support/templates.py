"""One app as a template in both formats: a guest book with PostgreSQL, an inline file and generated passwords.

``/cgi-bin/book?TEXT`` adds an entry to the database and to a file in a volume, and answers with all entries of both.
"""

import textwrap
from collections.abc import Mapping
from pathlib import Path

from api.stacks.catalog.public_sources import PUBLIC_SOURCES
from tests.support.cluster import Cluster

LOGO = """<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9" onload="window.ran = true">
<script>window.ran = true</script><circle r="9"/></svg>"""
"""Its scripts must never run."""
_SCRIPT = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
ask() { psql "$DATABASE_URL" -qAt -c "$1"; }
ask 'CREATE TABLE IF NOT EXISTS entries (text text)' 2>/dev/null
if [ -n "$QUERY_STRING" ]; then
  ask "INSERT INTO entries VALUES ('$QUERY_STRING')"
  echo "$QUERY_STRING" >> /uploads/entries
fi
echo "VERSION at $PUBLIC_URL for $ADMIN_PASSWORD"
echo rows: $(ask 'SELECT text FROM entries')
echo files: $(cat /uploads/entries)
"""


def make_coolify(name: str = "book", image: str = "postgres:18", version: str = "one") -> dict[str, str]:
    """Return the files of the template, by their paths in a collection."""
    script = textwrap.indent(_SCRIPT.replace("VERSION", version), " " * 10)
    text = f"""# documentation: https://book.example.com/docs
# slogan: A guest book.
# category: cms
# tags: guests, writing
# port: 8080

services:
  web:
    image: {image}
    entrypoint: [busybox, httpd, -f, -p, "8080", -h, /www]
    environment:
      - SERVICE_URL_BOOK_8080
      - PUBLIC_URL=$SERVICE_URL_BOOK
      - ADMIN_PASSWORD=$SERVICE_PASSWORD_ADMIN
      - DATABASE_URL=postgres://$SERVICE_USER_DB:$SERVICE_PASSWORD_DB@db/${{POSTGRES_DB:-book}}
    volumes:
      - uploads:/uploads
      - type: bind
        source: ./book
        target: /www/cgi-bin/book
        read_only: true
        content: |
{script}
    depends_on:
      db:
        condition: service_healthy
  db:
    image: {image}
    environment:
      - POSTGRES_USER=$SERVICE_USER_DB
      - POSTGRES_PASSWORD=$SERVICE_PASSWORD_DB
      - POSTGRES_DB=${{POSTGRES_DB}}
    volumes:
      - data:/var/lib/postgresql
    healthcheck:
      test: [CMD-SHELL, "pg_isready -h 127.0.0.1 -U $${{POSTGRES_USER}}"]
      interval: 2s
      retries: 60
"""
    return {f"{name}.yaml": text}


def make_dokploy(name: str = "book", image: str = "postgres:18", version: str = "one") -> dict[str, str]:
    """Return the files of the template, by their paths in a collection."""
    settings = f"""[variables]
main_domain = "${{domain}}"
db_password = "${{password:32}}"

[config]
env = ["HOST=${{main_domain}}", "DB_PASSWORD=${{db_password}}", "ADMIN_PASSWORD=${{password}}", "POSTGRES_DB=book"]

[[config.domains]]
serviceName = "web"
port = 8_080
host = "${{main_domain}}"

[[config.mounts]]
filePath = "book"
content = '''
{_SCRIPT.replace("VERSION", version).replace("$DATABASE_URL", "postgres://postgres:${db_password}@db/book")}'''
"""
    compose = f"""version: "3.8"
services:
  web:
    image: {image}
    restart: always
    entrypoint: [sh, -c, "mkdir /cgi-bin; cp /book /cgi-bin; chmod +x /cgi-bin/book; exec busybox httpd -f -p 8080"]
    ports: [8080]
    environment:
      PUBLIC_URL: http://${{HOST}}
      ADMIN_PASSWORD: ${{ADMIN_PASSWORD}}
    volumes: ["uploads:/uploads", "../files/book:/book:ro"]
    depends_on:
      db:
        condition: service_healthy
  db:
    image: {image}
    restart: always
    environment:
      POSTGRES_PASSWORD: ${{DB_PASSWORD}}
      POSTGRES_DB: ${{POSTGRES_DB}}
    volumes: ["data:/var/lib/postgresql"]
    healthcheck:
      test: [CMD, pg_isready, -h, 127.0.0.1]
      interval: 2s
      retries: 60
volumes:
  uploads:
  data:
"""
    meta = '{"name": "Book", "description": "A guest book.", "tags": ["self-hosted", "cms"], "links": {}}'
    return {f"{name}/template.toml": settings, f"{name}/docker-compose.yml": compose, f"{name}/meta.json": meta}


def save(files: Mapping[str, str], folder: Path) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def replace_public_sources(cluster: Cluster, name: str, files: Mapping[str, str]) -> None:
    """Give the cluster a source in place of the public ones, which tests must not fetch."""
    with cluster.client(1) as client:
        for public in PUBLIC_SOURCES:
            client.delete(f"/api/catalog/sources/{public}").raise_for_status()
        client.put(f"/api/catalog/sources/{name}", json={"template_files": dict(files)}).raise_for_status()

"""A Flask site that stores rows, and reports its release, variables and schema."""

import os
from pathlib import Path

import psycopg
from flask import Flask, request

app = Flask(__name__)
URL = os.environ["DATABASE_URL"]
RELEASE = len(list(Path("migrations/versions").glob("*.py")))
REQUIRED = [os.environ[name] for name in Path("required-variables.txt").read_text().split()]


@app.get("/")
def show():
    with psycopg.connect(URL) as db:
        return {
            "release": RELEASE,
            "variables": {name: value for name, value in os.environ.items() if name.startswith("LEDGER_")},
            "schema": int(db.execute("select version_num from alembic_version").fetchone()[0]),
            "rows": [body for (body,) in db.execute("select body from entries order by id")],
            "outdated_migrations": db.execute("select * from migration_starts where code < schema").fetchall(),
        }


@app.post("/")
def add():
    with psycopg.connect(URL) as db:
        db.execute("insert into entries (body) values (%s)", [request.get_data(as_text=True)])
    return "", 201

"""Tests the detection of a missing database from an app's code or log."""

import pytest

from consensus.model.database_connection_errors import advise_disabling_tls, infer_missing_url_variables
from hivemind.deploying.generated_project import warn_of_unset_database_urls
from tests.api.test_new_stacks import inspect_files

POSTGRES, REDIS = ["DATABASE_URL"], ["REDIS_URL"]


@pytest.mark.parametrize(
    ("name", "source", "expected"),
    [
        ("app.py", 'os.environ["DATABASE_URL"]', POSTGRES),
        ("shop/conf.py", "os.getenv(\n    'REDIS_URL')", REDIS),
        ("shop/settings.py", 'os.environ.get("DATABASE_URL", "")', POSTGRES),
        ("shop/settings.py", "dj_database_url.config(conn_max_age=600)", POSTGRES),
        ("shop/settings.py", "env.db()", POSTGRES),
        ("src/db.ts", "new Pool({ connectionString: process.env.DATABASE_URL })", POSTGRES),
        ("lib/db/client.ts", "postgres(process.env.POSTGRES_URL!)", ["POSTGRES_URL"]),
        ("bin/www", "#!/usr/bin/env node\nconnect(process.env.MONGODB_URI)", ["MONGODB_URI"]),
        ("prisma/schema.prisma", 'url = env("DATABASE_URL")', POSTGRES),
        ("main.go", 'os.Getenv("DATABASE_URL")', POSTGRES),
        ("app.py", 'DATABASE_URL = "sqlite://"; env.db("OTHER_URL"); os.getenv("DATABASE_URL_TEST")', []),
        ("README.md", 'os.environ["DATABASE_URL"]', []),
        ("node_modules/pg/index.js", "process.env.DATABASE_URL", []),
    ],
)
def test_a_url_that_the_code_reads_is_a_missing_variable(tmp_path, name, source, expected):
    assert inspect_files(tmp_path, {"Dockerfile": "FROM a", name: source}).missing_variables == expected


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("KeyError: 'DATABASE_URL'", POSTGRES),
        ("Error: POSTGRES_URL environment variable is not set", ["POSTGRES_URL"]),
        ("Error: connect ECONNREFUSED 127.0.0.1:5432", POSTGRES),
        ('connection to server on socket "/var/run/postgresql/.s.PGSQL.5432" failed: No such file', POSTGRES),
        ("Error 111 connecting to localhost:6379. Connection refused.", REDIS),
        ('LOG:  listening on Unix socket "/var/run/postgresql/.s.PGSQL.5432"', []),
        ("Error: connect ECONNREFUSED 10.0.0.7:5432", []),
        ("KeyError: 'REPLICA_DATABASE_URL'", []),
        ("ImproperlyConfigured: settings.DATABASES is improperly configured. Please supply the", ["DATABASE_URL"]),
    ],
)
def test_missing_url_variables_are_inferred_from_log_lines(line, expected):
    assert infer_missing_url_variables(["starting", line]) == expected


@pytest.mark.parametrize(
    ("names", "advice"),
    [
        (["POSTGRES_URL"], "`hivemind database add postgres -n shop --variable POSTGRES_URL`"),
        (["MONGODB_URI"], "`hivemind env set -n shop --secret MONGODB_URI`"),
        (["POSTGRES_URL", "DATABASE_URL"], ""),
    ],
)
def test_other_variable_names_get_their_own_advice_unless_the_code_also_reads_a_provided_one(tmp_path, names, advice):
    (tmp_path / "db.js").write_text(" ?? ".join(f"process.env.{name}" for name in names))
    warnings = warn_of_unset_database_urls("shop", tmp_path, ["POSTGRES_URL", "MONGODB_URI"])
    assert [advice in each for each in warnings] == [True] * bool(advice)


def test_a_client_that_requires_tls_is_told_what_to_remove():
    assert "sslmode=require" in advise_disabling_tls("web", ["server does not support SSL, but SSL was required"])
    assert advise_disabling_tls("web", ["SSL certificate loaded"]) == ""


async def test_a_first_deploy_is_warned_only_of_the_urls_that_no_setting_provides(admin, tmp_path):
    async def list_warnings():
        unset = (await admin.get("/stacks/shop/variables"))["unset_database_urls"]
        return warn_of_unset_database_urls("shop", tmp_path, unset)

    (tmp_path / "app.py").write_text('os.environ["DATABASE_URL"], os.environ["REDIS_URL"]')
    assert len(await list_warnings()) == 2
    change = {"services": {"postgres": {"database": {"engine": "postgres"}}}}
    assert (await admin.send("PATCH", "/stacks/shop/settings", change))[0] == 200
    (warning,) = await list_warnings()
    assert warning.startswith("app.py reads REDIS_URL, which is not set; `hivemind database add redis -n shop`")
    assert (await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "web:1"}}}}))[0] == 200
    assert await list_warnings() == []

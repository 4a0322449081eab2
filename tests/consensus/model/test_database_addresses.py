"""Tests recognising database addresses in the formats that frameworks use, regardless of credentials."""

from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.model.database_addresses import DatabaseAddress, list_database_addresses

SHOP = DatabaseAddress("db", "", "shop")
FORMS = [
    {"DATABASE_URL": "postgres://app:{password}@db/shop"},
    {"DATABASE_URL": "postgresql+psycopg2://app:{password}@DB:5432/shop?sslmode=require&application_name=a@b"},
    {"DATABASE_URL": "mysql2://app:{password}@db:3306/shop"},
    {"URL": "mysql://app:{password}@tcp(db:3306)/shop"},
    {"MONGO": "mongodb+srv://app:{password}@db/shop?retryWrites=true"},
    {"FLYWAY_URL": "jdbc:postgresql://db:5432/shop?password={password}"},
    {"FLYWAY_URL": "jdbc:sqlserver://db:1433;databaseName=shop;password={password}"},
    {"GOOSE_DBSTRING": "user=app password={password} host=db dbname=shop"},
    {"ConnectionStrings__Default": "Host=db;Database=shop;Password={password}"},
    {"DSN": "mysql:host=db;dbname=shop", "PASSWORD": "{password}"},
    {"PGHOST": "db", "PGDATABASE": "shop", "PGPASSWORD": "{password}"},
    {"DB_HOST": "db", "DB_PORT": "3306", "DB_DATABASE": "shop", "DB_PASSWORD": "{password}"},
    {"POSTGRES_SERVER": "db", "POSTGRES_DB": "shop", "POSTGRES_PASSWORD": "{password}"},
    {"WORDPRESS_DB_HOST": "db:3306", "WORDPRESS_DB_NAME": "shop"},
]


@given(st.sampled_from(FORMS), st.text(max_size=20))
def test_a_password_does_not_change_the_address(form, password):
    variables = {name: text.format(password=quote(password, safe="")) for name, text in form.items()}
    assert list_database_addresses(variables) == [SHOP]


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("postgres://app:p@ss/w@db/shop", SHOP),
        ("flyway -url=jdbc:mariadb://db/shop migrate", SHOP),
        ("postgres://db:6543/shop", DatabaseAddress("db", "6543", "shop")),
        ("postgres://[::1]/shop", DatabaseAddress("[::1]", "", "shop")),
        ("sqlite:////data/shop.db", DatabaseAddress("", "", "////data/shop.db")),
        ("file:./dev.db?connection_limit=1", DatabaseAddress("", "", "./dev.db")),
    ],
)
def test_database_addresses_are_found_in_commands_and_secret_files(text, address):
    assert list_database_addresses({}, [text]) == [address]


def test_caches_and_other_servers_are_not_databases():
    variables = {
        "REDIS_URL": "redis://default:x@redis:6379",
        "BROKER": "amqp://guest@rabbit/",
        "SENTRY_DSN": "https://key@sentry.example.test/1",
        "REDIS_HOST": "redis",
        "SMTP_SERVER": "mail",
        "ALLOWED_HOSTS": "shop.example.test",
        "DB_HOST": "",
        "LOG": "file:/var/log/app.log",
    }
    assert list_database_addresses(variables) == []

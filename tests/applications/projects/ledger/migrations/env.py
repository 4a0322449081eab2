"""Alembic's entry point. Also records each start, with the code's newest revision and the database's."""

import os

from alembic import context
from sqlalchemy import create_engine, text

engine = create_engine(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:", 1))
with engine.connect() as connection:
    context.configure(connection=connection)
    start = {"code": int(context.get_head_revision()), "schema": int(context.get_context().get_current_revision() or 0)}
    connection.execute(text("create table if not exists migration_starts (code integer, schema integer)"))
    connection.execute(text("insert into migration_starts values (:code, :schema)"), start)
    connection.commit()
    context.run_migrations()
    connection.commit()

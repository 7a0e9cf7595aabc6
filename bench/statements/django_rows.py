"""Generates the rows of Django models in SQL, which is much faster than creating instances."""

from django.apps import apps
from django.db import connection

START = "timestamptz '2024-01-01Z'"


def execute(script: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(script)


def insert(label: str, source: str, **expressions: str) -> None:
    """Inserts a row for each row of the FROM clause `source`. Columns without an expression get the model's default."""
    options, columns, defaults = apps.get_model(label)._meta, dict(expressions), []
    for field in options.concrete_fields:
        if field.column in columns or field.primary_key:
            continue
        if field.get_internal_type() == "DateTimeField" and not field.null:
            columns[str(field.column)] = START
        else:
            columns[str(field.column)] = "%s"
            defaults.append(field.get_db_prep_save(field.get_default(), connection))
    table, names = options.db_table, ", ".join(f'"{name}"' for name in columns)
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO {table} ({names}) SELECT {', '.join(columns.values())} FROM {source}", defaults)
        cursor.execute(f"SELECT setval(pg_get_serial_sequence('{table}', 'id'), max(id)) FROM {table}")
        cursor.execute(f"ANALYZE {table}")


def insert_users(count: int) -> None:
    name = "'user' || n"
    email = f"{name} || '@example.com'"
    insert("auth.User", f"generate_series(1, {count}) n", id="n", username=name, email=email, password="md5(n::text)")

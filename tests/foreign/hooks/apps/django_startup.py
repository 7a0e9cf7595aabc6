"""What the Django application does before the hook is installed, as STARTUP selects."""

import os
import sys

STARTUP = os.environ["STARTUP"]
if STARTUP == "other-driver":
    psycopg = sys.modules["psycopg"] = None
else:
    import psycopg


def run():
    if STARTUP == "connect":
        from django.db import connection

        connection.cursor().execute("SELECT pg_advisory_lock_shared(7)")
    elif STARTUP == "changed-driver":
        # A later release might read another attribute of libpq's result.
        fetchall = psycopg.Cursor.fetchall
        psycopg.Cursor.fetchall = lambda cursor: cursor.pgresult.binary_tuples or fetchall(cursor)
    elif STARTUP == "tracing":
        from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
        from opentelemetry.sdk.trace import TracerProvider, export
        from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

        global exporter
        provider, exporter = TracerProvider(), InMemorySpanExporter()
        provider.add_span_processor(export.SimpleSpanProcessor(exporter))
        PsycopgInstrumentor().instrument(tracer_provider=provider)


def spans():
    """The statements that were traced since the last call."""
    finished = exporter.get_finished_spans()
    exporter.clear()
    return [span.attributes["db.statement"] for span in finished]

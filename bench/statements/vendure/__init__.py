"""Vendure, a shop with a GraphQL API."""

import json

from ..application import Application
from . import server, workload

APPLICATION = Application(
    name="vendure",
    title=f"Vendure {json.loads((server.HERE / 'package.json').read_text())['dependencies']['@vendure/core']}",
    sources=[server.HERE / name for name in ("package-lock.json", "server.cjs", "server.py", "data.sql", "sizes.py")],
    generate=server.generate,
    start=server.VendureServer,
    connect_writer=server.connect_writer,
    trace=workload.trace,
    subjects=workload.POPULAR_PRODUCTS,
    show=workload.show,
    writes=workload.WRITES,
    supports_cachalot=False,
)

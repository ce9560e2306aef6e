"""Programs that use SQLAlchemy, SQLModel, pydantic, httpx and tenacity, as applications do.

Each runs a node on the folder `node`, and prints JSON. Its effects are rows in `books.db`, and requests to the HTTP
server in the variable `PAYMENTS_URL`. tests/release/test_libraries.py provides that server, and checks the effects.
"""

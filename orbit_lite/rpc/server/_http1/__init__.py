"""A port for an ASGI application, on the HTTP/1.1 of uvicorn."""

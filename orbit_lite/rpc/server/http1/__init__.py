"""A port for an ASGI application, on the HTTP/1.1 of uvicorn."""

#: The key in the `state` of a request's scope that has a weak reference to the request's `Connection`.
CONNECTION = "orbit_lite.connection"
#: The key in that state for the client's verified certificate, which is None without one.
CERTIFICATE = "orbit_lite.certificate"

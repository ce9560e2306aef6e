"""Contexts of TLS for servers and clients that need no client certificate."""

import ssl
from pathlib import Path

#: A self-signed certificate for `localhost`, and its key.
PEM = Path(__file__).parents[1] / "rpc" / "localhost.pem"


def server_context(issued=None):
    """Return a context that shows a certificate of the fixture `authority`, or else `PEM`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if issued is None:
        context.load_cert_chain(PEM)
    else:
        context.load_cert_chain(issued.certificate, issued.key)
    return context


def trusting():
    """Return a client's context that trusts `PEM`."""
    return ssl.create_default_context(cafile=PEM)

"""Calls on blocking sockets, which send and read only when a test tells them to. h2 and http.client parse for them."""

import socket
import time
from contextlib import suppress
from http.client import HTTPResponse

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes

from tests.laws.serving.callers import http_outcome, http_request
from tests.laws.serving.ways import PATIENCE

#: The bytes of one read, and the seconds that a slow caller waits after each read or write.
PIECE = 16_000
PAUSE = 0.05


class Paced:
    """A connection. Its receive buffer is small, so that the server's system sees each read."""

    service = "laws.Probe"

    def __init__(self, port, caller):
        self.caller = caller
        self.server_port = port
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * PIECE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        self.socket.settimeout(PATIENCE / 2)
        self.socket.connect(("127.0.0.1", port))
        self.unsent = b""
        self.received = bytearray()

    def close(self):
        self.socket.close()

    def send(self, size=None):
        """Send so many more bytes of the request's body, or all."""
        piece = self.unsent[:size]
        self.unsent = self.unsent[len(piece) :]
        self._write(piece)

    def outcome(self):
        """Read the rest of the response, and return its Outcome."""
        while self.read():
            pass
        return http_outcome(self.status, self.headers, bytes(self.received))

    def wait_closed(self):
        """Drop all input until the server closes the connection."""
        with suppress(ConnectionError):
            while self.socket.recv(1 << 20):
                pass


class PacedHttp(Paced):
    _response = None

    def begin(self, kind, request, metadata, timeout=None):
        """Send the head of a request. A long head arrives in pieces, as it does on a real link."""
        headers, self.unsent = http_request(self.caller, kind, [bytes(request)], timeout)
        is_chunked = self.caller.endswith("chunked")
        headers |= {"transfer-encoding": "chunked"} if is_chunked else {"content-length": len(self.unsent)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in (headers | metadata).items())
        self.socket.sendall(f"POST /{self.service}/{kind.name} HTTP/1.1\r\nhost: localhost\r\n{lines}".encode())
        if len(lines) > PIECE:
            time.sleep(PAUSE)
        self.socket.sendall(b"\r\n")

    def _write(self, piece):
        if self.caller.endswith("chunked"):
            piece = b"%x\r\n%b\r\n%b" % (len(piece), piece, b"" if self.unsent else b"0\r\n\r\n")
        self.socket.sendall(piece)

    def read(self):
        """Read a piece of the response, and return whether more may follow."""
        if self._response is None:
            self._response = HTTPResponse(self.socket)
            self._response.begin()
            self.status = self._response.status
            self.headers = self._response.headers
        piece = self._response.read(PIECE)
        self.received += piece
        return bool(piece)

    def close(self):
        if self._response is not None:
            self._response.close()
        super().close()


class PacedNative(Paced):
    status = 200

    def __init__(self, port, caller):
        super().__init__(port, caller)
        self.headers = {}
        self.h2 = H2Connection(H2Configuration(header_encoding="utf-8"))
        self.h2.initiate_connection()

    def open_windows(self):
        """Leave it to TCP to slow the server down."""
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
        self.h2.increment_flow_control_window(1 << 30)

    def begin(self, kind, request, metadata, timeout=None):
        headers, self.unsent = http_request("web", kind, [bytes(request)], timeout)
        path = f"/{self.service}/{kind.name}"
        head = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
        head |= headers | {"content-type": "application/grpc", "te": "trailers"} | metadata
        self._id = self.h2.get_next_available_stream_id()
        self.h2.send_headers(self._id, [(name, str(value)) for name, value in head.items()])
        self.socket.sendall(self.h2.data_to_send())

    def _write(self, piece):
        for at in range(0, len(piece), PIECE):
            self.h2.send_data(self._id, piece[at : at + PIECE])
        if not self.unsent:
            self.h2.end_stream(self._id)
        self.socket.sendall(self.h2.data_to_send())

    def read(self):
        if "grpc-status" in self.headers:
            return False
        data = self.socket.recv(PIECE)
        if not data:
            raise ConnectionResetError("the server has closed the connection")
        for event in self.h2.receive_data(data):
            if isinstance(event, events.ResponseReceived | events.TrailersReceived):
                self.headers.update(event.headers)
            elif isinstance(event, events.DataReceived):
                self.received += event.data
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, events.StreamReset) and event.error_code:
                raise ConnectionResetError("the server has reset the call")
        self.socket.sendall(self.h2.data_to_send())
        return True

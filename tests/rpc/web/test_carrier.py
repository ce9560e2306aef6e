"""Plain HTTP offers streams and calls all that they use of an HTTP/2 connection."""

import ast
import inspect

import pytest

from orbit_lite.rpc.client import call as client_call
from orbit_lite.rpc.client.calls import driven
from orbit_lite.rpc.client.calls import stream as client_stream
from orbit_lite.rpc.link import stream
from orbit_lite.rpc.link.carrier import Carrier, Flow
from orbit_lite.rpc.server import call, intake, queueing


@pytest.mark.parametrize("module", [stream, call, intake, queueing, client_call, client_stream, driven])
async def test_a_carrier_has_every_member_that_a_call_uses(module):
    flow = Flow()
    parts = dict.fromkeys(["h2", "engine", "outbox", "inbox"], flow)
    parts["connection"] = Carrier(flow, None, None, None, None)
    attributes = [node for node in ast.walk(ast.parse(inspect.getsource(module))) if isinstance(node, ast.Attribute)]
    uses = [(ast.unparse(node.value).rpartition(".")[2], node.attr) for node in attributes]
    assert {hasattr(parts[part], member) or f"{part}.{member}" for part, member in uses if part in parts} == {True}

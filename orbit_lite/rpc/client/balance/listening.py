"""The call of a balanced channel that has grpclib's listeners. Only such a channel imports this module."""

from __future__ import annotations

from typing import Any

from orbit_lite.rpc.client.balance.call import BalancedCall
from orbit_lite.rpc.client.grpclib.call import ExtendedCall


class ListenedCall(ExtendedCall, BalancedCall[Any, Any]):
    """Takes the listeners, and then the arguments of `BalancedCall`."""

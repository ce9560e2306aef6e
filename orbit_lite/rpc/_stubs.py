"""What generated stubs call besides `codec.generated`, which must not log.

Users commit their generated modules, so this module's path and function must stay.
"""

from __future__ import annotations

import logging

from orbit_lite.codec.plan import recorded_name

#: The paths of the methods about which `check_request` has warned.
_warned: set[str] = set()


def check_request(path: str, request: object, expected: type) -> None:
    """Warn, once for each method, if a stub's request is a message of another protobuf type than `expected`.

    A class that does not know its name in the .proto file passes, and so does another class for the same type.
    """
    found = recorded_name(type(request))
    wanted = recorded_name(expected)
    if found and wanted and found != wanted and path not in _warned:
        _warned.add(path)
        problem = "%s takes %s, but the request is %s. It is sent anyway, and the server may misread its fields"
        logging.getLogger("orbit_lite.rpc").warning(problem, path, wanted, found)

"""Write the text of a finding, and of what a check has left untested."""

from orbit_lite.rpc.method import Method
from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.program import program_of
from orbit_lite.testing.check.schema import is_betterproto, is_delete
from orbit_lite.testing.check.scripts import shown_script


def describe_finding(call: Call, history: list[Call], options: list[str], check: str) -> str:
    """Return the headline of a call's bug, the call `check` that reproduces it, and a program of the calls behind it.

    Args:
        options: further arguments for each call of the program.
    """
    script, left_out = shown_script(call, history)
    lines = [f"{call.fault}: {call.detail}" if call.detail else call.fault]
    lines.append(f"# To reproduce it on new services: await {check}")
    if left_out:
        lines.append(f"# Left out: {left_out} earlier calls that may matter.")
    lines += program_of(script, options)
    return "\n    ".join(lines)


def describe_gaps(methods: list[Method], history: list[Call]) -> str:
    """Return a line for each method whose main work is untested, and what to do. Return "" if there is none."""
    missing: dict[str, list[str]] = {}  # the names of the methods that are not implemented, by their service
    unreached = []
    unvaried = []
    for method in methods:
        name = method.path.removeprefix("/")
        calls = [call for call in history if call.method == method]
        repeats = [call for call in calls if call.is_repeat]
        if _statuses(calls) == "UNIMPLEMENTED":
            service, _, method_name = name.partition("/")
            missing.setdefault(service, []).append(method_name)
            continue
        if not any(call.is_accepted for call in calls):
            unreached.append(f"{name} never answered OK: {_statuses(calls)}")
        if not is_betterproto(method.request_type):
            unreached.append(f"{name} got only empty requests and known requests: their class is not betterproto's")
        if _refusals_hide_fields(method, repeats):
            unvaried.append(f"{name} refused all variations of an accepted request: {_statuses(repeats)}")
    if unreached:
        unreached.append("Pass rows of the test's database, or valid requests, as known=[…].")
        if any(call.status in ("UNAUTHENTICATED", "PERMISSION_DENIED") for call in history):
            unreached.append("If a guard asks for a token, pass it as metadata={…}.")
    if unvaried:
        unvaried.append("If a method accepts a request only once, give it a test of its own, and name it in skip=[…].")
    unimplemented = [f"{service} has not implemented {', '.join(names)}" for service, names in missing.items()]
    return "\n".join(unimplemented + unreached + unvaried)


def _refusals_hide_fields(method: Method, repeats: list[Call]) -> bool:
    """Return whether a used-up value, such as a one-time code, has kept the variations of other fields out.

    If the unchanged request has passed again, nothing was used up: each variation was refused for its own change.
    """
    if is_delete(method):
        return False  # any correct service deletes a fixture's row only once
    varied_fields = {call.varied_field for call in repeats if call.varied_field}
    return len(varied_fields) > 1 and all(call.is_refused for call in repeats)


def _statuses(calls: list[Call]) -> str:
    return ", ".join(sorted({call.status for call in calls}))

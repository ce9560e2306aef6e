"""Write the text of a finding, and of what a check has left untested."""

from orbit_lite.rpc.method import Method
from orbit_lite.testing._check.calls import OK, Call
from orbit_lite.testing._check.program import program_of
from orbit_lite.testing._check.schema import is_betterproto
from orbit_lite.testing._check.scripts import shown_script


def describe_finding(call: Call, history: list[Call], options: list[str]) -> str:
    """Return the headline of a call's bug, and below it a program whose calls have the further arguments `options`."""
    script, left_out = shown_script(call, history)
    lines = [f"{call.fault}: {call.detail}" if call.detail else call.fault]
    if left_out:
        lines.append(f"# Left out: {left_out} earlier calls that may matter. The seed repeats them all.")
    lines += program_of(script, options)
    return "\n    ".join(lines)


def describe_gaps(methods: list[Method], history: list[Call]) -> str:
    """Return a line for each method whose main work is untested, and what to do. Return "" if there is none."""
    lines = []
    for method in methods:
        statuses = {call.status for call in history if call.method == method}
        if OK not in statuses:
            lines.append(f"{method.path[1:]} never answered OK: {', '.join(sorted(statuses))}")
        if not is_betterproto(method.request_type):
            lines.append(
                f"{method.path[1:]} got only empty requests and known requests: their class is not betterproto's"
            )
    if lines:
        lines.append("Pass rows of the test's database, or valid requests, as known=[…].")
    return "\n".join(lines)

"""The hints of the command `call`. It calls any gRPC server, and has few of the options that other commands have."""

from __future__ import annotations

import re
from dataclasses import replace

import click

from orbit_lite.cli.problems import Problem, is_tls_failure
from orbit_lite.errors import ConnectError, OrbitError, Status

NO_REFLECTION = "this command needs server reflection, which gRPC-Web cannot carry"
WEB_HINT = (
    "name the server's port for native gRPC, as HOST:PORT or https://HOST:PORT. "
    "Or pass --descriptors, and begin the address with grpc-web+http:// or grpc-web+https://"
)
UNDESCRIBED_HINT = (
    "the name is right, but the server cannot describe that service, so pass --descriptors. "
    "A server of orbit-lite needs the file descriptors.binpb of its generated package: see docs/grpc/ship.md. "
    "A program that calls reflection_services must pass that file's content as descriptors: see docs/grpc/embed.md"
)
_NO_REFLECTION_HINT = "the server has no reflection: pass --descriptors with its generated package's descriptors.binpb"
_MISSING_FILE_HINT = "pass --descriptors with that file in it, such as the output of protoc --include_imports -o"
_TLS_HINT = (
    "TLS failed: --roots names the server's CA, and --certificate and --key name a client's certificate. "
    "--authority names the host in the server's certificate. Write http:// if the server has no TLS"
)
_REFUSAL_HINT = (
    "--header sends a token, as in 'authorization: Bearer TOKEN', and --certificate presents a client's certificate. "
    "Check that the server accepts them, and that they have not expired"
)
_LATE_TLS_FAILURE = re.compile(r"\[SSL: |host name mismatch")


def problem_of(error: OrbitError) -> Problem:
    """Return what the user sees of an error. Its hint names only options of the running command."""
    from orbit_lite.codec.references import IN_MISSING_FILE
    from orbit_lite.rpc.client.dial import _WEB_ADVICE

    # In TLS 1.3, a server refuses a client's certificate after the handshake, and only the text tells of that alert.
    # Credentials that have only roots compare the host name after it, too.
    if is_tls_failure(error) or (isinstance(error, ConnectError) and _LATE_TLS_FAILURE.search(error.message)):
        return Problem.of(error, hint=_TLS_HINT)
    if isinstance(error, ConnectError) and _WEB_ADVICE in error.message:  # that advice alone would not be enough
        reason = error.message.partition(_WEB_ADVICE)[0]
        return Problem.of(ConnectError(f"{reason}it may serve gRPC-Web", peer=error.peer), hint=WEB_HINT)
    if error.code is Status.UNIMPLEMENTED and (error.method or "").startswith("/grpc.reflection."):
        return Problem.of(error, hint=_NO_REFLECTION_HINT)
    if IN_MISSING_FILE in error.message:
        return Problem.of(error, hint=_MISSING_FILE_HINT)
    if error.code in (Status.UNAUTHENTICATED, Status.PERMISSION_DENIED):
        return Problem.of(error, hint=_REFUSAL_HINT)
    problem = Problem.of_any_server(error)
    options = {name for parameter in click.get_current_context().command.params for name in parameter.opts}
    if options.issuperset(re.findall(r"--[a-z-]+", problem.hint)):
        return problem
    return replace(problem, hint=f"`orbit-lite explain {problem.orb_code}` tells more")

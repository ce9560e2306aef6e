"""The command `call`: call any gRPC server, using server reflection or descriptors instead of generated code."""

from __future__ import annotations

import base64
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import click

from orbit_lite._base.text import decode, path_of, read_small
from orbit_lite.cli.develop.call_problems import NO_REFLECTION, UNDESCRIBED_HINT, WEB_HINT, problem_of
from orbit_lite.cli.options import json_option, run, timeout_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.paths import UserPath
from orbit_lite.cli.problems import Problem
from orbit_lite.cli.telling import print_result
from orbit_lite.errors import ConversionError, Executed, IoError, OrbitError, ParseError, quote

if TYPE_CHECKING:
    from orbit_lite.cli.develop.call_schema import Schema
    from orbit_lite.cli.develop.call_target import Target
    from orbit_lite.codec.descriptors import DescriptorPool, MethodDescriptor
    from orbit_lite.model import Json
    from orbit_lite.rpc import ClientCall

_FILE = UserPath(exists=True)
#: A file may be as large as a message by default. A pipe is for streams, and for servers that take more.
_MOST_FILE_BYTES, _MOST_PIPED_BYTES = 16 << 20, 256 << 20


def _authority(context: click.Context, option: click.Parameter, text: str | None) -> str | None:
    if text is not None:
        from orbit_lite.rpc.endpoint import host_of_authority

        try:
            host_of_authority(text)
        except ValueError as error:
            raise click.BadParameter("write HOST or HOST:PORT, in ASCII") from error
    return text


@click.command(short_help="Call a method of any gRPC server.")
@click.argument("address", metavar="HOST:PORT")
@click.argument("what", metavar="METHOD|list|describe")
@click.argument("symbol", required=False)
@click.option(
    "-d", "--data", metavar="JSON", help="The request, or one a line for a stream; @FILE reads a file, @- reads stdin."
)
@click.option(
    "-H",
    "--header",
    "headers",
    multiple=True,
    metavar="'NAME: VALUE'",
    help="Metadata, also for reflection; repeat for more.",
)
@click.option(
    "--descriptors",
    type=_FILE,
    multiple=True,
    metavar="FILE",
    help="Read this descriptors.binpb instead of asking reflection; repeat for more.",
)
@click.option("--certificate", type=_FILE, metavar="FILE", help="Use TLS, and present this client certificate (PEM).")
@click.option("--key", type=_FILE, metavar="FILE", help="The certificate's key. Default: in the certificate's file.")
@click.option(
    "--roots",
    type=_FILE,
    metavar="FILE",
    help="Use TLS, and trust these CAs, which must include that of --certificate. Default: the system's CAs.",
)
@click.option(
    "--authority",
    callback=_authority,
    metavar="HOST",
    help="The name that the server's certificate must have, and that requests carry. Default: the address.",
)
@click.option(
    "--plaintext", is_flag=True, help="Use no TLS. HOST:PORT means the same; write https://HOST:PORT for TLS."
)
@timeout_option
@json_option
def call(
    *,
    address: str,
    what: str,
    symbol: str | None,
    data: str | None,
    headers: tuple[str, ...],
    descriptors: tuple[Path, ...],
    certificate: Path | None,
    key: Path | None,
    roots: Path | None,
    authority: str | None,
    plaintext: bool,
    timeout: float,
    as_json: bool,
) -> int:
    """Call a method of any gRPC server, by its reflection or by --descriptors. Requests and replies are JSON.

    \b
    orbit-lite call HOST:PORT list                     list the services
    orbit-lite call HOST:PORT list SERVICE             list the methods of a service
    orbit-lite call HOST:PORT describe [SYMBOL]        print declarations, as in .proto files
    orbit-lite call HOST:PORT SERVICE/METHOD -d JSON   call a method

    A stream has one message a line. All requests are read and checked before the first is sent: up to 16 MiB from
    a file, and 256 MiB from stdin. Without --data, a single request is {}, and a stream is empty. Write binary
    metadata (NAME ends in -bin) in base64.
    """
    _check_tls(address, plaintext=plaintext, has_files=bool(certificate or roots))
    if key is not None and certificate is None:
        raise click.UsageError("--key needs --certificate")
    if symbol is not None and what not in ("list", "describe"):
        raise click.UsageError(f"unexpected argument {symbol!r}; pass the request by --data")
    from orbit_lite.cli.develop.call_schema import FileSchema, UndescribedError
    from orbit_lite.cli.develop.call_target import Target, tls_of
    from orbit_lite.rpc import Unimplemented

    metadata = _metadata_of(headers)
    if address.lower().startswith("grpc-web+") and not descriptors:
        return Problem.of(Unimplemented(NO_REFLECTION, executed=Executed.NO), hint=WEB_HINT).show(as_json=as_json)
    files = FileSchema(descriptors) if descriptors else None
    target = Target(address, authority, metadata, timeout, tls_of(certificate, key, roots), files)
    try:
        if what not in ("list", "describe"):
            return run(_call(target, what, None if data is None else _read_text(data, "--data"), as_json=as_json))
        print_result(*run(_reflect(target, what, symbol)), as_json=as_json)
    except UndescribedError as undescribed:
        return Problem.of(undescribed.error, hint=UNDESCRIBED_HINT).show(as_json=as_json)
    except OrbitError as error:
        return problem_of(error).show(as_json=as_json)
    return 0


# ---------------------------------------------------------------- arguments


def _check_tls(address: str, *, plaintext: bool, has_files: bool) -> None:
    """Raise UsageError if the address and the options disagree on whether to use TLS."""
    scheme = address.lower().removeprefix("grpc-web+")
    if plaintext and scheme.startswith(("https:", "grpcs:")):
        raise click.UsageError(f"--plaintext contradicts {address}")
    if has_files and (plaintext or scheme.startswith("http:")):
        raise click.UsageError(f"--certificate and --roots contradict {'--plaintext' if plaintext else address}")


def read_data(text: str, what: str = "--data") -> Json:
    """Parse a command-line argument that is JSON, @FILE, or @- for stdin. Raises ParseError and IoError.

    No JSON object in it may repeat a name.

    Args:
        what: the argument's name in error messages.
    """
    return _parse_json(_read_text(text, what), what)


def _read_text(text: str, what: str) -> str:
    if not text.startswith("@"):
        return text
    name, most = ("stdin", _MOST_PIPED_BYTES) if text == "@-" else (text[1:], _MOST_FILE_BYTES)
    advice = "" if text == "@-" else "; pipe it to @- instead"
    try:
        with nullcontext(sys.stdin.buffer) if text == "@-" else path_of(name).open("rb") as file:
            try:
                return decode(read_small(file, most, advice))
            except ValueError as error:
                raise ParseError(f"{what}: {quote(name)!r} {error}") from error
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else f"must be {error}"
        raise IoError(f"{what}: cannot read {quote(name)!r}: {reason}") from error


def _parse_json(text: str, what: str) -> Json:
    from orbit_lite.converters.json_text import load_json_strictly

    try:
        return load_json_strictly(what, text)
    except ConversionError as error:
        raise ParseError(f"{what} is {error.problem}") from error


def _metadata_of(headers: Sequence[str]) -> list[tuple[str, str | bytes]]:
    """Parse and check all headers. Raises ParseError."""
    from orbit_lite.rpc.wire.metadata import MetadataError, as_metadata

    metadata = [parse_header(header) for header in headers]
    try:
        as_metadata(metadata)
    except MetadataError as error:
        raise ParseError(f"header: {error}") from error
    return metadata


def parse_header(text: str) -> tuple[str, str | bytes]:
    """Parse `NAME: VALUE`. The value of a name that ends in -bin is base64. Raises ParseError."""
    name, colon, value = text.partition(":")
    name, value = name.strip().lower(), value.strip()
    if not colon or not name:
        raise ParseError(f"header {quote(text)!r}: write 'NAME: VALUE'")
    if not name.endswith("-bin"):
        return name, value
    try:
        return name, base64.b64decode(value + "=" * (-len(value) % 4), validate=True)
    except ValueError as error:
        raise ParseError(f"header {quote(name)!r}: the value of a -bin header is base64: {error}") from error


# ---------------------------------------------------------------- reflection


async def _reflect(target: Target, what: str, symbol: str | None) -> tuple[object, str]:
    """Run `call … list` or `call … describe`. Return the result as JSON data and as text."""
    if target.files is not None:
        return await _look_up(target.files, what, symbol)
    async with target.connected() as (_, schema):
        return await _look_up(schema, what, symbol)


async def _look_up(schema: Schema, what: str, symbol: str | None) -> tuple[object, str]:
    names = [symbol] if symbol else list(await schema.list_services())
    if what == "describe":
        pool = await schema.pool_for(*names)
        declarations = {name: pool.describe(name) for name in names}
        return declarations, "\n\n".join(declarations.values())
    if symbol is not None:
        pool = await schema.pool_for(symbol)
        names = [method.path.removeprefix("/") for method in pool.service(symbol).methods]
    return names, "\n".join(names)


# ---------------------------------------------------------------- the call


async def _call(target: Target, name: str, data: str | None, *, as_json: bool) -> int:
    """Call a method, print its replies or its error, and return the exit status. Raises OrbitError before the call."""
    from orbit_lite.cli.develop.call_schema import detail_as_json

    service, method_name = split_method(name)
    async with target.connected() as (channel, schema):
        pool = await schema.pool_for(service)
        method = pool.service(service).method(method_name)
        requests = _requests_of(data, method, pool)
        types = pool.message(method.input_type), pool.message(method.output_type)
        try:
            async with channel.request(method.path, method, *types, timeout=target.timeout) as stream:
                await _talk(stream, requests, pool, indent=None if as_json or method.server_streaming else 2)
        except OrbitError as error:
            details = [await detail_as_json(cast(Any, detail), schema, pool) for detail in error.details]
            return replace(problem_of(error), details=tuple(details)).show(as_json=as_json)
    return 0


def _requests_of(data: str | None, method: MethodDescriptor, pool: DescriptorPool) -> list[Any]:
    """Return the messages in the text of --data. Raises OrbitError."""
    from orbit_lite.codec.json import from_json

    request_type = pool.message(method.input_type)
    if not method.client_streaming:
        return [from_json(request_type, {} if data is None else _single_request(data, method), types=pool.message)]
    requests = []
    for number, line in enumerate((data or "").split("\n"), 1):  # `splitlines` would also split within a JSON string
        if line.strip():
            request = _parse_json(line, f"line {number} of --data")
            try:
                requests.append(from_json(request_type, request, types=pool.message))
            except OrbitError as error:
                raise ParseError(f"line {number} of --data: {error.message}") from error
    return requests


def _single_request(data: str, method: MethodDescriptor) -> Json:
    """Parse the request of a method that takes no stream. Raises ParseError."""
    lines = [line for line in data.split("\n") if line.strip()]
    try:
        values = [_parse_json(line, "--data") for line in lines]
    except ParseError:  # one request may span several lines
        values = []
    if len(values) > 1:
        raise ParseError(f"--data has {len(values)} lines of JSON, but {method.name} takes one request")
    return values[0] if values else _parse_json(data, "--data")


async def _talk(stream: ClientCall[Any, Any], requests: list[Any], pool: DescriptorPool, *, indent: int | None) -> None:
    """Send the requests, and print the replies meanwhile: a server may read on only once its replies are read."""
    import asyncio

    from orbit_lite._base.background import create_task
    from orbit_lite.codec.json import to_json

    async with AsyncExitStack() as stack:
        if stream.method.client_streaming:
            await stream.send_request()
            sending = create_task(stream.send_all(requests))
            stack.push_async_callback(lambda: asyncio.gather(sending, return_exceptions=True))  # replies raise it, too
            stack.callback(sending.cancel)
        else:
            await stream.send_message(requests[0], end=True)
        async for reply in stream:
            print_json(to_json(reply, types=pool.message), indent=indent)


def split_method(name: str) -> tuple[str, str]:
    """Split `package.Service/Method` or `package.Service.Method` into service and method. Raises ParseError."""
    path = name.removeprefix("/")
    service, _, method = path.rpartition("/" if "/" in path else ".")
    if not service or not method:
        raise ParseError(f"method {quote(name)!r}: write package.Service/Method, or list, or describe")
    return service, method

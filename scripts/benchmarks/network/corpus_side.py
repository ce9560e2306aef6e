"""One protobuf runtime at work on one set of real messages, for scripts/corpus.py.

python -m benchmarks.network.corpus_side RUNTIME SET_FOLDER

RUNTIME is `google`, or the style of orbit-lite's classes: `default` or `none`. This file also runs on earlier releases.
"""

from __future__ import annotations

import gc
import importlib
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import betterproto

from orbit_lite.codec.plan import CLASSES, plan_of

#: For each message type of a set: how often each field occurs. The key None counts the messages themselves.
Census = dict[Any, Counter[Any]]


def google_class(folder: Path) -> Any:
    descriptor_pb2 = importlib.import_module("google.protobuf.descriptor_pb2")
    pool = importlib.import_module("google.protobuf.descriptor_pool").DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString((folder / "schema.binpb").read_bytes()).file:
        pool.Add(file)
    descriptor = pool.FindMessageTypeByName((folder / "type").read_text().strip())
    return importlib.import_module("google.protobuf.message_factory").GetMessageClass(descriptor)


def our_class(folder: Path, descriptor: Any, style: str) -> Any:
    with tempfile.TemporaryDirectory() as parent:
        command = ["generate", "--descriptor-set", str(folder / "schema.binpb"), "-o", str(Path(parent, "made"))]
        if style == "none":
            command += ["--unset", "none"]
        subprocess.run([sys.executable, "-m", "orbit_lite", *command], check=True, stdout=subprocess.DEVNULL)
        sys.path.insert(0, parent)
        importlib.import_module(f"made.{descriptor.file.package}")
    return CLASSES[descriptor.full_name]


def is_map(field: Any) -> bool:
    return bool(field.message_type and field.message_type.GetOptions().map_entry)


def inner_type(field: Any) -> Any:
    """Return the message type of a field's values. Scalars and well-known types have none: they are read as a whole."""
    held = field.message_type.fields_by_name["value"].message_type if is_map(field) else field.message_type
    return None if held is None or held.file.package == "google.protobuf" else held


def count_fields(message: Any, census: Census) -> None:
    census[message.DESCRIPTOR][None] += 1
    for field, value in message.ListFields():
        if field.is_extension:
            continue
        census[message.DESCRIPTOR][field] += 1
        if inner_type(field) is None:
            continue
        if is_map(field):
            inner_messages = value.values()
        else:
            inner_messages = value if field.is_repeated else [value]
        for inner in inner_messages:
            count_fields(inner, census)


def reader_source(descriptor: Any, census: Census, runtime: str) -> Iterator[str]:
    """Yield the lines of a function that reads each field which occurs in the set, and counts the values."""
    functions = {one: f"read_{index}" for index, one in enumerate(census)}
    counts = census[descriptor]
    planned = {field.number: field for field in plan_of(CLASSES[descriptor.full_name]).fields}
    fields = [field for field in counts if field is not None]
    yield f"def {functions[descriptor]}(message):"
    yield "  count = 0"
    for oneof in {planned[field.number].oneof for field in fields} - {None}:
        question = f"message.WhichOneof({oneof!r})" if runtime == "google" else f"which_one_of(message, {oneof!r})[0]"
        yield f"  chosen_{oneof} = {question}"
    for field in fields:
        name = field.name if runtime == "google" else planned[field.number].name
        read = f"message.{name}" if name == planned[field.number].name else f"getattr(message, {name!r})"
        use = "count += 1" if inner_type(field) is None else f"count += {functions[inner_type(field)]}(value)"
        oneof = planned[field.number].oneof
        if is_map(field):
            yield f"  for key, value in {read}.items(): {use}"
        elif field.is_repeated:
            yield f"  for value in {read}: {use}"
        elif oneof is not None:
            yield f"  if chosen_{oneof} == {name!r}: value = {read}; {use}"
        elif field.message_type and counts[field] < counts[None]:
            tests = {"google": f"message.HasField({name!r})", "default": f"message.is_set({name!r})"}
            yield f"  if {tests.get(runtime, f'{read} is not None')}: value = {read}; {use}"
        else:
            yield f"  value = {read}; {use}"
    yield "  return count"


def operations(runtime: str, folder: Path) -> dict[str, Callable[[], Any]]:
    """Return the work on the whole set. `read` decodes too, and returns the number of values."""
    blobs = [path.read_bytes() for path in sorted(folder.glob("*.bin"))]
    theirs = google_class(folder)
    ours = our_class(folder, theirs.DESCRIPTOR, runtime)
    census: Census = defaultdict(Counter)
    for blob in blobs:
        count_fields(theirs.FromString(blob), census)
    readers = vars(ModuleType("readers"))
    readers["which_one_of"] = betterproto.which_one_of
    for descriptor in census:
        exec("\n".join(reader_source(descriptor, census, runtime)), readers)  # noqa: S102  # from the user's own schema
    read = readers["read_0"]
    decode = (theirs if runtime == "google" else ours).FromString
    to_dict = ours.to_dict
    if runtime == "google":
        to_dict = importlib.import_module("google.protobuf.json_format").MessageToDict
    messages = [decode(blob) for blob in blobs]
    others = [decode(blob) for blob in blobs]  # so that one operation does not prepare the messages for the other
    return {
        "decode": lambda: [decode(blob) for blob in blobs],
        "read": lambda: sum(read(decode(blob)) for blob in blobs),
        "encode": lambda: [message.SerializeToString() for message in messages],
        "to_dict": lambda: [to_dict(message) for message in others],
    }


def timings(operation: Callable[[], Any], seconds: float) -> list[float]:
    """Return the seconds of CPU of each repetition."""
    found: list[float] = []
    while not found or sum(found) < seconds:
        start = time.process_time()
        operation()
        found.append(time.process_time() - start)
    return found


def main() -> None:
    work = operations(sys.argv[1], Path(sys.argv[2]))
    values = work["read"]()
    gc.collect()
    if hasattr(gc, "freeze"):  # the collector should see the messages, and not the classes of a whole schema
        gc.freeze()
    for line in sys.stdin:
        request = json.loads(line)
        answer = values if request["do"] == "count" else timings(work[request["do"]], request["seconds"])
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()

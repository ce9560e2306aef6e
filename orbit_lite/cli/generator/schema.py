"""Decide what to generate from a set of descriptors: which files are needed, and each class's module and name."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import betterproto
import betterproto.lib.google.protobuf as pb
from betterproto.casing import sanitize_name

from orbit_lite.cli.generator import library, names
from orbit_lite.codec import DecodeError, Message, decode, encode
from orbit_lite.codec.declarations import declared, extensions_of, get, is_map_entry, is_repeated, kind_of, option
from orbit_lite.codec.descriptors import WELL_KNOWN, DescriptorError, DescriptorPool, FileSet
from orbit_lite.codec.editions import unhonoured
from orbit_lite.codec.wire import MAX_FIELD_NUMBER
from orbit_lite.errors import quote

#: Types whose classes come with the library. The other types of google.protobuf are generated.
PROVIDED = frozenset({*WELL_KNOWN, "google.protobuf.NullValue"})

#: The repeated fields of each kind of descriptor, with the numbers by which SourceCodeInfo locates a comment.
_CHILDREN: dict[type, dict[str, int]] = {
    pb.FileDescriptorProto: {"message_type": 4, "enum_type": 5, "service": 6, "extension": 7},
    pb.DescriptorProto: {"field": 2, "nested_type": 3, "enum_type": 4, "extension": 6},
    pb.EnumDescriptorProto: {"value": 2},
    pb.ServiceDescriptorProto: {"method": 2},
}


@dataclass(eq=False, repr=False)
class _Location(Message):
    path: list[int] = betterproto.int32_field(1)
    leading_comments: bytes = betterproto.bytes_field(3)  # in the file's own encoding


@dataclass(eq=False, repr=False)
class _SourceCodeInfo(Message):
    location: list[_Location] = betterproto.message_field(1)


@dataclass(eq=False, repr=False)
class _File(Message):
    """A FileDescriptorProto of which only the comments are decoded. Its other fields are kept as unknown fields."""

    source_code_info: _SourceCodeInfo | None = betterproto.message_field(9, optional=True)


@dataclass(eq=False, repr=False)
class _Imports(Message):
    """A FileDescriptorProto of which only the imports are decoded.

    betterproto's own class would not do, because it lacks the field for `import option`, which edition 2024 has added.
    """

    dependency: list[str] = betterproto.string_field(3)
    option_dependency: list[str] = betterproto.string_field(15)


@dataclass
class Package:
    """A protobuf package, which becomes one module.

    Attributes:
        name: the package's dotted name in the .proto files.
        path: the parts of the module's path in the output folder.
        files: the names of the .proto files that contribute to the module.
        declarations: the descriptors of its messages, enums, services and extensions, by full name.
        classes: the Python names of classes, by full name. A service's keys end in .Stub, .BlockingStub and .Base.
        extensions: the Python names of extensions, by full name.
        of_library: the keys of `declarations` and `classes` whose classes are taken from orbit_proto.
        children: the names of its subpackages, which become attributes of the module.
    """

    name: str
    path: tuple[str, ...]
    files: list[str] = field(default_factory=list)
    declarations: dict[str, Any] = field(default_factory=dict)
    classes: dict[str, str] = field(default_factory=dict)
    extensions: dict[str, str] = field(default_factory=dict)
    of_library: set[str] = field(default_factory=set)
    children: set[str] = field(default_factory=set)


class Schema:
    """Decides which Python packages and classes to generate from serialized FileDescriptorProtos.

    orbit-lite ships the classes of its own messages in the package orbit_proto. These are normally reused instead of
    generated again. The constructor raises DecodeError and DescriptorError.

    Args:
        files: the serialized descriptors.
        sources: the names of the files to generate, together with all that they import. If empty, all files.
        nullable: whether a field that tracks its presence reads as None while it is unset. The classes in orbit_proto
            do not behave so. Therefore this turns `standalone` on if `sources` names one of orbit-lite's .proto files,
            or a copy of one.
        standalone: whether to generate all classes, and take none from orbit_proto. This is how orbit_proto itself is
            generated.
        redact: the names of the custom options that mark a field as secret, as `debug_redact` does.
    """

    def __init__(
        self,
        files: Sequence[bytes],
        sources: Sequence[str],
        *,
        nullable: bool = False,
        standalone: bool = False,
        redact: Sequence[str] = (),
    ) -> None:
        self.nullable = nullable
        self.pool = DescriptorPool()
        self.packages: dict[str, Package] = {}
        self.comments: dict[str, str] = {}
        self._imports: dict[str, list[str]] = {}
        self._files = dict(map(self._read, files))
        if unknown := [name for name in sources if name not in self._files]:
            raise DescriptorError(f"the descriptor set has no file {quote(unknown[0])!r}")
        for name in redact:
            self.pool._secret_options.update(_numbers_of_option(self.pool, name))
        wanted = list(sources or self._files)
        for name in wanted:
            wanted += [other for other in self._imports[name] if other in self._files and other not in wanted]
        self.descriptor_set = encode(FileSet([file.serialized for file in self.pool.files if file.name in wanted]))
        # Many files import descriptor.proto, but only to declare options.
        spare = {other for name in wanted for other in self._imports[name]}
        spare |= {symbol.file.name for symbol in map(self.pool.find, PROVIDED) if symbol}
        needed = [name for name in wanted if self._files[name].package != "google.protobuf" or name not in spare]
        for name in needed:
            needed += [other for other in set(self._files_used_by(name)) if other not in needed]
        if nullable and any(library.overlaps(self._files[name]) for name in sources):
            standalone = True  # the user asks for the library's messages in a style that orbit_proto does not have
        of_library = set() if standalone else self._files_of_library(needed)
        for name in sorted(set(needed)):
            self._add(name, self._files[name], is_of_library=name in of_library)
        for package in self.packages.values():
            self._name_classes(package)

    def _read(self, serialized: bytes) -> tuple[str, pb.FileDescriptorProto]:
        commented = decode(_File, serialized)
        locations = (commented.source_code_info or _SourceCodeInfo()).location
        commented.source_code_info = None
        try:
            file = decode(pb.FileDescriptorProto, self.pool.add(encode(commented)).serialized)
        except DecodeError as error:
            if "not UTF-8" not in error.message:
                raise
            name = quote(decode(library.NamedFile, serialized).name)
            raise DescriptorError(
                f"{name} has a string that is not UTF-8: save it as UTF-8 ({error.message})"
            ) from None
        comments = {tuple(one.path): one.leading_comments for one in locations if one.leading_comments}
        for path, name in _paths(file, (), file.package):
            self.comments[name] = comments.get(path, b"").decode(errors="replace")
        imports = decode(_Imports, serialized)
        self._imports[file.name] = imports.dependency + imports.option_dependency
        return file.name, file

    def _files_of_library(self, needed: Sequence[str]) -> set[str]:
        """Return those of the `needed` .proto files that need not be generated, because orbit_proto has their classes.

        A file must be generated after all if it uses a type from another file that is generated. Otherwise its class
        from orbit_proto would refer to orbit_proto's version of that type, instead of the newly generated class.
        """
        found = {name for name in needed if library.covers(self.pool, self._files[name])}
        while altered := {name for name in found if not found.issuperset(self._files_used_by(name))}:
            found -= altered
        return found

    def _declared_by(self, file: str) -> Iterator[tuple[str, Any]]:
        """Yield the full name and the descriptor of a file's messages, enums, services, methods and extensions."""
        yield from declared(self._files[file])
        for name, extension in extensions_of(self._files[file]):
            extended = self.pool.find(self.pool.resolve(name, extension.extendee))
            if extended and not isinstance(extended.descriptor, pb.DescriptorProto):
                raise DescriptorError(f"{name} extends {quote(extension.extendee)}, which is not a message")
            if extended and option(extended.descriptor, "message_set_wire_format", False):
                continue  # a MessageSet has another wire format for its extensions
            if not 1 <= extension.number <= MAX_FIELD_NUMBER:
                raise DescriptorError(f"{name}: {extension.number} is not a field number")
            yield name, extension

    def _files_used_by(self, file: str) -> Iterator[str]:
        for name, item in self._declared_by(file):
            used = []
            if isinstance(item, pb.DescriptorProto):
                used = [get(one, "type_name", "") for one in item.field]
            elif isinstance(item, pb.MethodDescriptorProto):
                used = [item.input_type, item.output_type]
            elif isinstance(item, pb.FieldDescriptorProto):
                used = [get(item, "type_name", "")]
                if not is_in_betterproto(self.pool.resolve(name, item.extendee)):
                    used.append(item.extendee or ".")
            for type_name in sorted({self.pool.resolve(name, one) for one in used if one} - PROVIDED):
                if (symbol := self.pool.find(type_name)) is None:
                    advice = "make the descriptor set with --include_imports"
                    raise DescriptorError(f"{name} needs {quote(type_name)}, which no file declares; {advice}")
                yield symbol.file.name

    def _add(self, name: str, file: pb.FileDescriptorProto, *, is_of_library: bool) -> None:
        if problem := unhonoured(file):
            raise DescriptorError(problem)
        package = self.packages.setdefault(file.package, Package(file.package, module_path_of(file.package)))
        package.files.append(name)
        for full_name, item in self._declared_by(name):
            is_entry = isinstance(item, pb.DescriptorProto) and is_map_entry(item)
            if is_entry or isinstance(item, pb.MethodDescriptorProto):
                continue
            if full_name in package.declarations:  # the pool does not check the names of extensions
                raise DescriptorError(f"{full_name} is declared twice")
            package.declarations[full_name] = item
            if is_of_library:
                package.of_library.update(_classes_of(full_name, item), [full_name])

    def _name_classes(self, package: Package) -> None:
        scope, depth = f"{package.name}." if package.name else "", len(package.path)
        for other in self.packages.values():
            if other is not package and other.path[:depth] == package.path:
                if other.path == package.path:
                    raise DescriptorError(f"the packages {package.name} and {other.name} would be the same module")
                package.children.add(other.path[depth])
        wanted: dict[str, str] = {}
        extensions, blocking_keys = [], []
        for full_name, item in package.declarations.items():
            name = full_name.removeprefix(scope)
            if isinstance(item, pb.FieldDescriptorProto):
                extensions.append(name)
            else:
                wanted |= {part: names.of_class(part) for part in _classes_of(name, item)}
            if isinstance(item, pb.ServiceDescriptorProto):
                blocking_keys.append(f"{name}.BlockingStub")
        # Blocking stubs choose last, so that every other class has the name that betterproto's generator gives it.
        blocking = {key: wanted.pop(key) for key in blocking_keys}
        chosen = names.distinct(wanted, package.children)
        chosen |= names.distinct(blocking, {*package.children, *chosen.values()})
        package.classes = {scope + name: cls for name, cls in chosen.items()}
        taken = {*package.children, *package.classes.values()}
        package.extensions = {scope + name: one for name, one in names.of_extensions(extensions, taken).items()}


def module_path_of(package: str) -> tuple[str, ...]:
    """Return the parts of the path that a protobuf package's module has in the output folder."""
    return tuple(sanitize_name(part) for part in package.split(".") if part)


def is_in_betterproto(full_name: str) -> bool:
    """Return whether betterproto ships a class for this message type, such as `google.protobuf.FieldOptions`."""
    package, _, name = full_name.rpartition(".")
    return package == "google.protobuf" and hasattr(pb, name)


def _numbers_of_option(pool: DescriptorPool, name: str) -> list[int]:
    """Return the numbers of the custom options of fields that have this name, with or without their package.

    Raises DescriptorError if there is none, or if the option could not mark any field as secret.
    """
    options = pool._extensions_of("google.protobuf.FieldOptions")
    found = [one.descriptor for full_name, one in options.items() if name in (full_name, one.descriptor.name)]
    problem = f"cannot redact by {quote(name)!r}"
    if not found:
        known = ", ".join(sorted(options)) or "none"
        raise DescriptorError(f"{problem}: no file declares such an option of fields. These files declare {known}")
    for extension in found:
        if kind_of(extension) != "bool" or is_repeated(extension):
            raise DescriptorError(f"{problem}: the option's type must be bool")
        if option(extension, "retention", 0) == pb.FieldOptionsOptionRetention.RETENTION_SOURCE:
            raise DescriptorError(f"{problem}: protoc omits an option with `retention = RETENTION_SOURCE`")
    return [extension.number for extension in found]


def _classes_of(name: str, item: Any) -> tuple[str, ...]:
    """Return the keys under which `Package.classes` lists the classes that are generated for a declaration.

    A message or an enum has one class. A service has three: its two stubs and its base class.
    """
    is_service = isinstance(item, pb.ServiceDescriptorProto)
    return (f"{name}.Stub", f"{name}.BlockingStub", f"{name}.Base") if is_service else (name,)


def _paths(descriptor: Any, path: tuple[int, ...], scope: str) -> Iterator[tuple[tuple[int, ...], str]]:
    """Yield (path, full name) for each declaration within a descriptor, at any depth.

    The path is the sequence of numbers by which protobuf's SourceCodeInfo identifies the declaration.
    """
    for attribute, number in _CHILDREN.get(type(descriptor), {}).items():
        for index, child in enumerate(get(descriptor, attribute, ())):
            place = (*path, number, index), f"{scope}.{get(child, 'name', '')}".removeprefix(".")
            yield place
            yield from _paths(child, *place)

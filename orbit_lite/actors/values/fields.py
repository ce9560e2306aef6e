"""The fields of dataclasses, attrs classes, named tuples and pydantic models, and their annotations.

attrs and pydantic are recognised by the attributes that they give to classes, so neither is imported.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import MISSING
from types import UnionType
from typing import Annotated, Any, NamedTuple, Self, TypeVar, Union, get_args, get_origin

from orbit_lite._base.annotations import annotations_of, resolve, type_parameters
from orbit_lite.errors import ConfigurationError

_LIBRARIES = ("attr", "collections", "dataclasses", "enum", "pydantic")
#: Json is a recursive alias, so its name must resolve in every module.
ALWAYS_KNOWN = {"Json": Any}


class Field(NamedTuple):
    """A field of a dataclass, attrs class, named tuple or pydantic model.

    Attributes:
        keyword: The field's name in the constructor, or None if the field is set after construction.
        default: The default value, or MISSING.
        factory: The function that makes the default, or None.
    """

    name: str
    keyword: str | None
    default: Any = MISSING
    factory: Callable[..., Any] | None = None

    @property
    def is_required(self) -> bool:
        """Whether the constructor requires a value for this field."""
        return self.keyword is not None and self.default is MISSING and self.factory is None

    def is_default(self, value: object) -> bool:
        """Return whether the value equals the field's default, and has the same type."""
        return type(value) is type(self.default) and value == self.default


def is_model(cls: type) -> bool:
    """Return whether the class is a model of pydantic 2."""
    return hasattr(cls, "__pydantic_generic_metadata__")


def is_message(cls: object) -> bool:
    """Return whether `cls` is a protobuf message class. A program that has such a class has imported betterproto."""
    return isinstance(cls, type) and getattr(sys.modules.get("betterproto"), "Message", None) in cls.__mro__


def is_record(cls: object) -> bool:
    """Return whether `cls` is a dataclass, an attrs class or a pydantic model."""
    return isinstance(cls, type) and (dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__") or is_model(cls))


def fields_of(cls: Any) -> list[Field]:
    """Return the fields of a dataclass, an attrs class, a pydantic model or a named tuple."""
    if is_model(cls):
        private = [_of_pydantic(name, None, info) for name, info in cls.__private_attributes__.items()]
        return [_of_pydantic(name, _alias(cls, name, info), info) for name, info in cls.model_fields.items()] + private
    if hasattr(cls, "__attrs_attrs__"):
        return [_of_attrs(attribute) for attribute in cls.__attrs_attrs__]
    if not dataclasses.is_dataclass(cls):
        return [Field(name, name, cls._field_defaults.get(name, MISSING)) for name in cls._fields]
    infos = getattr(cls, "__pydantic_fields__", {})
    return [
        _of_pydantic(field.name, _alias(cls, field.name, infos[field.name]), infos[field.name])
        if field.name in infos and field.init
        else Field(
            field.name,
            field.name if field.init else None,
            field.default,
            None if field.default_factory is MISSING else field.default_factory,
        )
        for field in dataclasses.fields(cls)
    ]


def config_of(cls: Any) -> Mapping[str, Any]:
    """Return the settings of a model or of a pydantic dataclass; empty for any other class."""
    return getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})


def _alias(cls: Any, name: str, info: Any) -> str:
    alias = getattr(info.validation_alias, "choices", [info.validation_alias])[0]
    return alias if isinstance(alias, str) and config_of(cls).get("validate_by_alias", True) else name


def _of_pydantic(name: str, keyword: str | None, info: Any) -> Field:
    is_undefined = info.default is sys.modules["pydantic_core"].PydanticUndefined
    return Field(name, keyword, MISSING if is_undefined else info.default, info.default_factory)


def _of_attrs(attribute: Any) -> Field:
    attr, default = sys.modules["attr"], attribute.default
    keyword = getattr(attribute, "alias", attribute.name.lstrip("_")) if attribute.init else None
    if isinstance(default, attr.Factory):
        return Field(attribute.name, keyword, factory=default.factory)
    return Field(attribute.name, keyword, MISSING if default is attr.NOTHING else default)


def hooks_of(cls: type) -> Iterator[Callable[..., Any]]:
    """Yield the user-written functions that run when the class is instantiated, such as `__post_init__`."""
    names = ("__new__", "__init__", "__setattr__", "__post_init__", "__attrs_post_init__", "model_post_init")
    found = [vars(base)[name] for base in cls.__mro__ for name in names if name in vars(base)]
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is not None:
        found += [validator.func for validator in decorators.model_validators.values()]
    for item in found:
        if (function := users_function(item)) is not None:
            yield function


def users_function(member: Any) -> Callable[..., Any] | None:
    """Return the function behind a class member if the user wrote it; None if Python or a library provides it."""
    function: Any = inspect.unwrap(getattr(member, "__func__", member))
    if not inspect.iscode(code := getattr(function, "__code__", None)):  # PyPy's built-ins have another kind
        return None
    is_generated = code.co_qualname.startswith("__create_fn__") or code.co_filename.startswith("<attrs generated")
    library = function.__globals__.get("__name__", "").partition(".")[0]
    return None if is_generated or library in _LIBRARIES or library.startswith("namedtuple_") else function


def hint_of(annotation: Any, name: str, otherwise: Any = Any, *, include_extras: bool = False) -> Any:
    """Return the annotation of one attribute of a class, with the class's type arguments filled in.

    Only this one annotation is evaluated, because the others may use names that are imported only under
    `TYPE_CHECKING`. Raises ConfigurationError if this annotation uses an undefined name.
    """
    for base, arguments in _bases(annotation):
        if name in (own := annotations_of(base)):
            module = getattr(sys.modules.get(base.__module__), "__dict__", {})
            names = {**ALWAYS_KNOWN, **vars(base), **module, base.__name__: base, **type_parameters(base)}
            try:
                hint = resolve(own[name], names, include_extras=include_extras, of_class=True)
            except NameError as error:
                problem = f"{base.__name__}.{name}: {error}; define it at the top level of the module"
                raise ConfigurationError(problem) from error
            return substituted(hint, {**arguments, Self: annotation})
    return otherwise


def _bases(annotation: Any) -> list[tuple[type, dict[Any, Any]]]:
    """Return a class and its base classes in method resolution order.

    Each class is paired with a dict that maps its type variables to their type arguments.
    """
    cls = get_origin(annotation) or annotation
    found = {cls: dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))}
    for base in cls.__mro__:
        for parent in vars(base).get("__orig_bases__", ()):
            values = [substituted(arg, found.get(base, {})) for arg in get_args(parent)]
            parameters = getattr(get_origin(parent), "__parameters__", ())
            found.setdefault(get_origin(parent), dict(zip(parameters, values, strict=False)))
    if issubclass(cls, dict):  # a TypedDict copies the annotations of its bases, and does not inherit from them
        return [(cls, {key: value for arguments in found.values() for key, value in arguments.items()})]
    return [(base, found.get(base, {})) for base in cls.__mro__]


def substituted(hint: Any, arguments: dict[Any, Any]) -> Any:
    """Return the annotation with these values for its type variables."""
    if isinstance(hint, TypeVar) or hint is Self:
        return arguments.get(hint, hint)
    return with_arguments(hint, [substituted(arg, arguments) for arg in get_args(hint)])


def with_arguments(hint: Any, args: list[Any]) -> Any:
    """Return a generic annotation with its type arguments replaced by `args`."""
    changed = tuple(args)
    if all(new is old for new, old in zip(changed, get_args(hint), strict=True)):
        return hint
    if hasattr(hint, "__metadata__"):  # Annotated
        return Annotated[(changed[0], *hint.__metadata__)]
    origin = get_origin(hint)
    return Union[changed] if origin is UnionType else origin[changed if len(changed) > 1 else changed[0]]  # noqa: UP007

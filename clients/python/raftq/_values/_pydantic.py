"""Converts Pydantic's models and types, without depending on Pydantic."""

from __future__ import annotations

import copy
import dataclasses
import json
from collections.abc import Callable, Iterator
from typing import Any

from ._mismatch import Mismatch, UnknownField, is_model, model_class
from ._unset import UnsetKey, mark

# The errors that a field or a member of a newer version causes.
_UNKNOWN_ERRORS = {
    "enum",
    "extra_forbidden",
    "literal_error",
    "unexpected_keyword_argument",
    "union_tag_invalid",
}

# The errors of strict mode for a value that Pydantic would otherwise coerce.
_COERCION_ERRORS = {"bool_type", "enum", "float_type", "int_type"}


def is_pydantic(cls: type) -> bool:
    """Whether a class is a model, or a type such as `HttpUrl`."""
    if hasattr(cls, "model_validate_json"):
        return True
    is_url = cls.__module__.startswith("pydantic_core")  # before Pydantic 2.10
    is_type = is_url or hasattr(cls, "__get_pydantic_core_schema__")
    return is_type and not dataclasses.is_dataclass(cls)


class PydanticType:
    def __init__(self, cls: Any) -> None:
        self._cls = cls
        self._is_model = hasattr(cls, "model_validate_json")
        self._validate: Callable[..., Any]
        if self._is_model:
            self._validate = cls.model_validate_json
        else:
            from pydantic import TypeAdapter

            self._adapter = TypeAdapter[Any](cls)
            self._validate = self._adapter.validate_json

    def encode(self, value: Any, is_argument: bool) -> Any:
        if not self._is_model:
            return self._adapter.dump_python(value, mode="json", warnings=False)
        if not isinstance(value, model_class(self._cls)):
            raise Mismatch(f"expected {self._cls.__name__}, got {type(value).__name__}")
        data = value.model_dump(mode="json", by_alias=True, round_trip=True)
        if is_argument:
            _sort_sets(value, data)
        for _, model, fields in _objects(value, data):
            if is_model(model) and (is_argument or _ignores_extras(model)):
                _add_input_keys(model, fields)
            if is_model(model) and is_argument:
                keys = _keys(model)
                mark(fields, {k for n in keys.keys() - model.model_fields_set for k in keys[n]})
        return data

    def decode(self, data: Any, skips: type[str] | None) -> Any:
        """Raises UnknownField for a key that the model lacks, unless it has the class `skips`."""
        value = self._validated(json.dumps(data))
        data = copy.deepcopy(data)  # A union may try the original again.
        # Release 0.2.0 stored only the serialization alias, which validation ignores.
        if sum(_add_input_keys(v, fields) for _, v, fields in _objects(value, data) if is_model(v)):
            value = self._validated(json.dumps(data))
        for path, each, fields in _objects(value, data):
            for key in () if skips is str else _ignored_keys(each, fields):
                if not (skips and isinstance(key, skips)):
                    raise UnknownField(f"{type(each).__name__} has no field {key!r}").at(path)
            if is_model(each) and (unset := {key for key in fields if isinstance(key, UnsetKey)}):
                each.model_fields_set.difference_update(
                    name for name, keys in _keys(each).items() if keys & unset
                )
        return value

    def decode_exact(self, data: Any) -> Any:
        """Strict mode alone would also reject a date that has passed through a validator."""
        try:
            self._validate(json.dumps(data), strict=True)
        except ValueError as error:
            errors: list[Any] = getattr(error, "errors", list)()
            for each in errors:
                if each["type"] in _COERCION_ERRORS and "[key]" not in each["loc"]:
                    path = "".join(f".{part}" for part in each["loc"])
                    raise Mismatch(each["msg"]).at(path) from None
        return self.decode(data, str)

    def _validated(self, text: str) -> Any:
        try:
            return self._validate(text)
        except ValueError as error:
            # Pydantic's own message has several lines, and shows the values.
            errors: list[Any] = getattr(error, "errors", list)()
            details = "; ".join(
                f"{'.'.join(map(str, each['loc']))}: {each['msg']}".removeprefix(": ")
                for each in errors
            )
            is_unknown = any(each["type"] in _UNKNOWN_ERRORS for each in errors)
            kind = UnknownField if is_unknown else Mismatch
            raise kind(f"invalid {self._cls.__name__}: {details or error}") from None


def _objects(value: Any, data: Any, path: str = "") -> Iterator[tuple[str, Any, dict[str, Any]]]:
    """Yields each model, dataclass and dict in a value with its path and its JSON object."""
    is_root = is_model(value) and value.__pydantic_root_model__
    is_object = isinstance(value, dict) or is_model(value) or dataclasses.is_dataclass(value)
    if isinstance(data, dict) and is_object and not is_root:
        yield path, value, data
    for step, part, item in _parts(value, data):
        yield from _objects(part, item, path + step)


def _parts(value: Any, data: Any) -> list[tuple[str, Any, Any]]:
    """Returns the containers directly inside a value, each with its step and its JSON."""
    parts: list[tuple[str, Any, Any]] = []
    if is_model(value) and value.__pydantic_root_model__:
        parts = [("", value.root, data)]
    elif isinstance(data, list):
        if isinstance(value, (list, tuple)) and len(value) == len(data):
            parts = [(f"[{index}]", *pair) for index, pair in enumerate(zip(value, data))]
    elif not isinstance(data, dict):
        return []
    elif isinstance(value, dict):
        if value.keys() <= data.keys():
            parts = [(f"[{key!r}]", item, data[key]) for key, item in value.items()]
        elif len(value) == len(data):  # JSON has converted the keys.
            parts = [(f"[{key!r}]", value[key], item) for key, item in zip(value, data.values())]
    elif is_model(value) or dataclasses.is_dataclass(value):
        for name, keys in _keys(value).items():
            parts += [(f".{name}", getattr(value, name, None), data[k]) for k in keys if k in data]
    return [part for part in parts if isinstance(part[2], (list, dict))]


def _sort_sets(value: Any, data: Any) -> None:
    """Pydantic writes a set in hash order, but a repeated submit must have the same payload."""
    is_set = isinstance(value, (set, frozenset)) and isinstance(data, list)
    for _, part, item in _parts(list(value) if is_set else value, data):
        _sort_sets(part, item)
    if is_set and len(value) == len(data):
        data.sort(key=json.dumps)


def _keys(value: Any) -> dict[str, set[str]]:
    """Returns the keys under which each field can appear in JSON."""
    cls = type(value)
    fields = cls.model_fields if is_model(value) else getattr(cls, "__pydantic_fields__", None)
    if fields is None:
        return {field.name: {field.name} for field in dataclasses.fields(value)}
    return {
        name: {name, field.serialization_alias or name, *(path[0] for path in _paths(field))}
        for name, field in fields.items()
    }


def _paths(field: Any) -> list[list[Any]]:
    """Returns the places where validation looks for a field that has an alias."""
    alias = field.validation_alias
    choices = getattr(alias, "choices", [alias] if alias else [])
    return [getattr(choice, "path", [choice]) for choice in choices]


def _ignores_extras(model: Any) -> bool:
    return model.model_config.get("extra") in (None, "ignore")


def _add_input_keys(model: Any, data: dict[str, Any]) -> bool:
    """Copies each field from where serialization writes it to where validation reads it. Returns
    whether there was such a field."""
    config, is_changed = model.model_config, False
    for name, field in type(model).model_fields.items():
        written = field.serialization_alias or name
        paths = _paths(field) if config.get("validate_by_alias", True) else []
        read = [path[0] for path in paths if len(path) == 1]
        if not paths or config.get("validate_by_name") or config.get("populate_by_name"):
            read.append(name)
        if read and written in data and not any(key in data for key in read):
            # A task in another language may expect the serialization alias.
            data[read[0]] = data[written] if _ignores_extras(model) else data.pop(written)
            is_changed = True
    return is_changed


def _ignored_keys(value: Any, data: dict[str, Any]) -> list[str]:
    """Returns the keys that validation has dropped, unless the model asks for that."""
    if isinstance(value, dict):  # a TypedDict
        return sorted(data.keys() - value.keys()) if value.keys() < data.keys() else []
    known = set[str]().union(*_keys(value).values())
    unknown = [key for key in data if key not in known]
    if not is_model(value):  # The enclosing model may have generated aliases for a dataclass.
        return unknown if len(data) > len(dataclasses.fields(value)) else []
    if not unknown or "extra" in value.model_config:
        return []
    # A serializer or a computed field can add keys.
    written = value.model_dump(mode="json", by_alias=True, warnings=False)
    unknown = [key for key in unknown if not isinstance(written, dict) or key not in written]
    validators = value.__pydantic_decorators__.model_validators.values()
    if all(each.info.mode == "after" for each in validators):
        return unknown
    try:  # A validator may have consumed the keys.
        value.model_validate_json(json.dumps(data), extra="forbid")
    except (TypeError, ValueError) as error:  # TypeError: `extra` needs Pydantic 2.12.
        errors: list[Any] = getattr(error, "errors", list)()
        forbidden = [each["loc"] for each in errors if each["type"] == "extra_forbidden"]
        return [key for key in unknown if (key,) in forbidden]
    return []

"""Scope templates. Values are formatted as the PostgreSQL guard formats the matching columns."""

from __future__ import annotations

import re
import string
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from . import _settings
from ._errors import UsageError

_FORMATTER = string.Formatter()
_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")
#: Values of these types have a fixed length, so a template needs no separator after them.
_FIXED_WIDTH = (UUID, date)


def scope(template: str, /, **values: object) -> str:
    """Fills a template: `scope("tenants/{tenant}/{id}", tenant="acme", id=7)`.

    The result is the scope that the PostgreSQL guard gives a row with these values. It raises
    `UsageError` if two different values could give one scope, or one value two scopes. So a value
    may not contain a memory address, or the separator that follows it. A placeholder with a format,
    such as `{at:%Y-%m}`, needs no separator after it.
    """
    return _settings.scope(Template(template).fill(values))


@dataclass
class _Placeholder:
    field: str
    spec: str
    conversion: str | None
    #: The literal text up to the next placeholder.
    separator: str = ""

    @property
    def is_formatted(self) -> bool:
        return bool(self.spec or self.conversion)


class Template:
    """A format string whose fields are named."""

    def __init__(self, text: str, option: str = "scope") -> None:
        #: How error messages name this template.
        self.title = f"the {option} {_settings.text(option, text)!r}"
        self._prefix = ""
        self._placeholders: list[_Placeholder] = []
        try:
            pieces = list(_FORMATTER.parse(text))
        except ValueError as error:
            raise UsageError(f"{self.title} is not a format string: {error}") from None
        for literal, field, spec, conversion in pieces:
            if self._placeholders:
                self._placeholders[-1].separator += literal
            else:
                self._prefix += literal
            if field is not None:
                self._placeholders.append(_Placeholder(field, spec or "", conversion))
        #: The names of the values that `fill` needs, such as `report` for `{report.id}`.
        self.names = [re.split(r"[.\[]", each.field)[0] for each in self._placeholders]

    def fill(self, values: Mapping[str, Any]) -> str:
        for name in self.names:
            if name not in values:
                raise UsageError(f"{self.title} names {{{name}}}, which has no value")
        filled = self._prefix
        for placeholder in self._placeholders:
            value = _FORMATTER.get_field(placeholder.field, (), values)[0]
            try:
                text = _text(placeholder, value, values)
                if placeholder is not self._placeholders[-1]:
                    _require_clear_end(placeholder, value, text)
            except UsageError as cause:
                where = f"{{{placeholder.field}}} in {self.title}"
                raise UsageError(f"{where} {cause}") from None
            filled += text + placeholder.separator
        return filled


def _text(placeholder: _Placeholder, value: object, values: Mapping[str, Any]) -> str:
    if placeholder.is_formatted:
        converted = _FORMATTER.convert_field(value, placeholder.conversion)
        text = format(converted, placeholder.spec.format_map(values))
    else:
        text = _spelled(value)
    if _ADDRESS.search(text):
        raise UsageError(
            f"is {text!r}, with a memory address that differs in each process; name its id instead"
        )
    return text


def _spelled(value: object) -> str:
    kind = type(value)
    if isinstance(value, Enum):
        if not isinstance(value, (str, int)) and value.name != value.value:
            raise UsageError(
                f"is {value!r}, which a database may store by name or by value; add .name or .value"
            )
        return _spelled(value.value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Decimal):
        # PostgreSQL has no negative zero.
        return format(value if value else value.copy_abs(), "f")
    if value is None:
        raise UsageError("is None; if the database generates the id, get it before the grant")
    if isinstance(value, (float, datetime, bytes, bytearray, memoryview)):
        raise UsageError(
            f"is a {kind.__name__}, which has several spellings; pass text, an int, a Decimal, a "
            "date or a UUID"
        )
    if isinstance(value, date):
        return value.isoformat()
    if hasattr(value, "_meta") and hasattr(value, "pk"):
        raise UsageError("is a Django model instance, whose text is no key; add .pk")
    inherited: Any = object
    if kind.__str__ is inherited.__str__ and kind.__format__ is inherited.__format__:
        raise UsageError(
            f"is a {kind.__name__}, which has no text of its own; name its id instead, as in "
            "{report.id}"
        )
    return format(value)


def _require_clear_end(placeholder: _Placeholder, value: object, text: str) -> None:
    """Raises if a value's end is ambiguous: (acme, eu/1) and (acme/eu, 1) would share a scope."""
    separator = placeholder.separator
    is_number = isinstance(value, (int, float, Decimal))
    # A number may be followed by "-": its own minus sign comes first, so it cannot be mistaken for
    # that separator.
    if isinstance(value, _FIXED_WIDTH) or (is_number and separator.startswith("-")):
        return
    if not separator and not placeholder.spec:
        raise UsageError(
            "is followed directly by another placeholder, so different values could share a "
            "scope; put a separator such as / between them"
        )
    if separator and (text + separator).find(separator) < len(text):
        raise UsageError(
            f"is {text!r}, which runs into the {separator!r} after it, so different values could "
            "share a scope; make it the last placeholder, or choose another separator"
        )

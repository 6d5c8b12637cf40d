"""Refuses a text with several statements, in which a COMMIT would end the admission early.

Most drivers run such a text without complaint. The tokens follow PostgreSQL's lexical rules, with
the default `standard_conforming_strings`. A quote or comment that is not closed runs to the end.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from ._errors import UsageError

_LETTERS = r"A-Za-z_\x80-\U0010ffff"
_TOKEN = re.compile(
    rf"""(?P<blank>[ \t\n\r\f\v]+|--[^\r\n]*)|/\*
    |[eE]'(?:[^'\\]+|\\.|'')*'?|'[^']*'?|"[^"]*"?
    |(?P<tag>\$(?:[{_LETTERS}][{_LETTERS}0-9]*)?\$).*?(?:(?P=tag)|\Z)
    |[{_LETTERS}][{_LETTERS}0-9$]*|.""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_EDGE = re.compile(r"/\*|\*/")


def require_one_statement(sql: Any) -> None:
    if has_several_statements(_text_of(sql)):
        raise UsageError(
            "execute takes one statement, and this text has several; nothing has run, so send "
            "them in `with grant.transaction(connection):`"
        )


def has_several_statements(text: str) -> bool:
    if ";" not in text:
        return False
    shape = "".join(";" if token == ";" else "x" for token in _tokens(text))
    return ";" in shape.strip(";")


def _tokens(text: str) -> Iterator[str]:
    position = 0
    while token := _TOKEN.match(text, position):
        position = token.end()
        if token[0] == "/*":
            position = _end_of_comment(text, position)
        elif not token["blank"]:
            yield token[0]


def _end_of_comment(text: str, start: int) -> int:
    depth = 1
    for edge in _COMMENT_EDGE.finditer(text, start):
        depth += 1 if edge[0] == "/*" else -1
        if depth == 0:
            return edge.end()
    return len(text)


def _text_of(sql: Any) -> str:
    """Returns the text of any driver's statement, with `?` for what the driver quotes or builds."""
    if isinstance(sql, (str, bytes)):
        return sql if isinstance(sql, str) else sql.decode(errors="replace")
    # The classes are told by name, so that no driver has to be imported.
    kind = type(sql).__name__
    if kind in ("Composed", "Template"):
        return "".join(map(_text_of, sql))
    if kind == "SQL":
        return str(sql.as_string(None))
    return str(sql.text) if kind == "TextClause" else "?"

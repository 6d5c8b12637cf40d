"""Checks that a text is one statement, which stays inside its admitted transaction.

Most drivers run several statements without complaint, and a COMMIT among them would end the
admission early. A text without a statement would use up its intent.

The tokens follow PostgreSQL's lexical rules, with the default `standard_conforming_strings`. A
quote or comment that is not closed runs to the end.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from ._errors import UsageError

_LETTERS = r"A-Za-z_\x80-\U0010ffff"
#: The end of a string that goes on in a later line.
_CONTINUATION = r"'[ \t\f]*(?:--[^\r\n]*)?[\r\n](?:[ \t\n\r\f\v]|--[^\r\n]*[\r\n])*'"
_TOKEN = re.compile(
    rf"""(?P<blank>[ \t\n\r\f\v]+|--[^\r\n]*)|/\*
    |[eE]'(?:[^'\\]+|\\.|''|{_CONTINUATION})*'?|'[^']*'?|"[^"]*"?
    |(?P<tag>\$(?:[{_LETTERS}][{_LETTERS}0-9]*)?\$).*?(?:(?P=tag)|\Z)
    |[{_LETTERS}][{_LETTERS}0-9$]*|.""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_EDGE = re.compile(r"/\*|\*/")
_TRANSACTION_WORDS = ("ABORT", "BEGIN", "COMMIT", "END", "PREPARE", "ROLLBACK", "START")


def require_one_statement(text: str) -> None:
    starts = statement_starts(text)
    if (first := next(starts, None)) is None:
        problem = "this text has none"
    elif first[0].upper() in _TRANSACTION_WORDS:
        problem = f"this text begins with {first[0].upper()}"
    elif ";" in text.rstrip("; \t\r\n") and (second := next(starts, None)):
        problem = f"this text has a second one at character {second.start() + 1}"
    else:
        return
    raise UsageError(
        f"execute runs one statement in a transaction of its own, but {problem}; nothing has run, "
        "so correct the text, or send several statements in `with grant.transaction(connection):`"
    )


def statement_starts(text: str) -> Iterator[re.Match[str]]:
    """Yields the first token of each statement."""
    position, is_between = 0, True
    while token := _TOKEN.match(text, position):
        position = token.end()
        if token[0] == "/*":
            position = _end_of_comment(text, position)
        elif token[0] == ";":
            is_between = True
        elif is_between and not token["blank"]:
            is_between = False
            yield token


def _end_of_comment(text: str, start: int) -> int:
    depth = 1
    for edge in _COMMENT_EDGE.finditer(text, start):
        depth += 1 if edge[0] == "/*" else -1
        if depth == 0:
            return edge.end()
    return len(text)

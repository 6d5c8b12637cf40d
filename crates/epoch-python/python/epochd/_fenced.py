"""The decorator that runs a function under a grant."""

from __future__ import annotations

import functools
import inspect
import re
import string
from collections.abc import Iterable
from typing import Any, Callable, TypeVar, cast

from ._client import Client, ambient_client
from ._errors import UsageError
from ._hold import Hold
from ._settings import Duration

Function = TypeVar("Function", bound=Callable[..., Any])


def fenced(
    scope: str,
    *,
    client: Client | None = None,
    wait: Duration = 0,
    ttl: Duration | None = None,
    stall_limit: Duration | None = None,
    lock_delay: Duration = 0,
    metadata: str = "",
    audience: str | Iterable[str] = (),
    signatures: int = 1,
) -> Callable[[Function], Function]:
    """Runs each call of a function or coroutine function inside `client.grant(scope, ...)`.

    `scope` is a format string over the function's parameters, such as `"reports/{id}"`. The
    function finds its grant with `current_grant()`. Without a `client`, it uses that of the
    enclosing `with connect()`, else the only open one, else `connect()` with its defaults.
    """
    if not isinstance(scope, str):
        raise UsageError('@fenced needs a scope, as in @fenced("reports/{id}")')

    def decorate(function: Function) -> Function:
        signature = inspect.signature(function)
        _check(scope, function, signature)

        def hold(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Hold:
            arguments = signature.bind(*args, **kwargs)
            arguments.apply_defaults()
            return (client or ambient_client()).grant(
                scope.format_map(arguments.arguments),
                wait=wait,
                ttl=ttl,
                stall_limit=stall_limit,
                lock_delay=lock_delay,
                metadata=metadata,
                audience=audience,
                signatures=signatures,
            )

        @functools.wraps(function)
        async def awaited(*args: Any, **kwargs: Any) -> Any:
            async with hold(args, kwargs):
                return await function(*args, **kwargs)

        @functools.wraps(function)
        def called(*args: Any, **kwargs: Any) -> Any:
            with hold(args, kwargs):
                result = function(*args, **kwargs)
            if inspect.iscoroutine(result):
                result.close()
                raise UsageError(
                    f"{_name(function)} returned a coroutine, which would run after the grant has "
                    "ended; put @fenced directly on the `async def`"
                )
            return result

        return cast(Function, awaited if inspect.iscoroutinefunction(function) else called)

    return decorate


def _check(scope: str, function: Callable[..., Any], signature: inspect.Signature) -> None:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(
            f"{_name(function)} is a generator, whose body would run after the grant has ended; "
            "use `with client.grant(...)` around the loop that consumes it"
        )
    try:
        fields = [field for _, field, _, _ in string.Formatter().parse(scope) if field is not None]
    except ValueError as error:
        raise UsageError(f"the scope {scope!r} is not a format string: {error}") from None
    for field in fields:
        if re.split(r"[.\[]", field)[0] not in signature.parameters:
            raise UsageError(
                f"the scope {scope!r} names {{{field}}}, which is no parameter of "
                f"{_name(function)}; its parameters are: {', '.join(signature.parameters)}"
            )


def _name(function: Callable[..., Any]) -> str:
    return getattr(function, "__qualname__", repr(function))

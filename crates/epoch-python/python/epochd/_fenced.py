"""The decorator that runs a function under a grant."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from typing import Any, Callable, TypeVar, cast

from ._attempt import require_both
from ._client import Client, ambient_client
from ._errors import UsageError
from ._hold import Hold
from ._settings import Duration
from ._template import Template

Function = TypeVar("Function", bound=Callable[..., Any])

#: The code objects by which a function under @contextmanager or @asynccontextmanager is recognised.
_MANAGER_CODE = tuple(
    decorator(cast(Any, print)).__code__
    for decorator in (contextlib.contextmanager, contextlib.asynccontextmanager)
)
_MANAGERS = (contextlib.AbstractContextManager, contextlib.AbstractAsyncContextManager)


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
    proof: bool = False,
    barriers: Sequence[object] | None = None,
    task: str | None = None,
    attempt: int | str | None = None,
) -> Callable[[Function], Function]:
    """Runs each call of a function or coroutine function inside `client.grant(scope, ...)`.

    `scope` is a template over the function's parameters, such as `"reports/{id}"`: see
    `epochd.scope`. The function gets its grant from `current_grant()`. Without a `client`, the
    decorator uses the client of the enclosing `with connect()`, else the only open client, else
    `connect()` with its defaults.

    `task` and `attempt` are templates too, as in `task="mail/{job.id}", attempt="{job.count}"`.

    A generator or a `@contextmanager` raises `UsageError`, because its body would run after the
    grant has ended.
    """
    if not isinstance(scope, str):
        raise UsageError('@fenced needs a scope, as in @fenced("reports/{id}")')

    require_both(task, attempt)
    templates = {"scope": Template(scope)}
    if task is not None:
        templates.update(task=Template(task, "task"), attempt=Template(str(attempt), "attempt"))

    def decorate(function: Function) -> Function:
        signature = inspect.signature(function)
        for template in templates.values():
            _check(template, function, signature)

        def hold(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Hold:
            arguments = signature.bind(*args, **kwargs)
            arguments.apply_defaults()
            filled = {name: each.fill(arguments.arguments) for name, each in templates.items()}
            return (client or ambient_client()).grant(
                filled["scope"],
                wait=wait,
                ttl=ttl,
                stall_limit=stall_limit,
                lock_delay=lock_delay,
                metadata=metadata,
                audience=audience,
                signatures=signatures,
                proof=proof,
                barriers=barriers,
                task=filled.get("task"),
                attempt=filled.get("attempt"),
            )

        @functools.wraps(function)
        async def awaited(*args: Any, **kwargs: Any) -> Any:
            async with hold(args, kwargs):
                result = await function(*args, **kwargs)
            return _finished(function, result)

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
            return _finished(function, result)

        return cast(Function, awaited if inspect.iscoroutinefunction(function) else called)

    return decorate


def _check(template: Template, function: Callable[..., Any], signature: inspect.Signature) -> None:
    if _is_generator(function) or _makes_manager(inspect.unwrap(function, stop=_makes_manager)):
        raise _runs_later(function)
    for name in template.names:
        if name not in signature.parameters:
            raise UsageError(
                f"{template.title} names {{{name}}}, which is no parameter of "
                f"{_name(function)}; its parameters are: {', '.join(signature.parameters)}"
            )


def _finished(function: Callable[..., Any], result: Any) -> Any:
    """Returns `result`, unless it is a generator that would run after the grant has ended.

    If `function` is a wrapper around a generator function, it may consume the generator or return
    it. Only `result` shows which it did.
    """
    if _is_generator(inspect.unwrap(function)):
        is_pending = isinstance(result, (Iterator, AsyncIterator, *_MANAGERS))
    else:
        generator: Any = getattr(result, "gen", result) if isinstance(result, _MANAGERS) else result
        is_generator = inspect.isgenerator(generator) or inspect.isasyncgen(generator)
        # A generator expression is allowed, since it usually iterates over rows that were already
        # read.
        is_pending = is_generator and getattr(generator, "__name__", "") != "<genexpr>"
    if is_pending:
        raise _runs_later(function)
    return result


def _is_generator(function: Callable[..., Any]) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _makes_manager(function: Callable[..., Any]) -> bool:
    return getattr(function, "__code__", None) in _MANAGER_CODE


def _runs_later(function: Callable[..., Any]) -> UsageError:
    return UsageError(
        f"{_name(function)} is or wraps a generator, whose body would run after the grant has "
        "ended; remove @fenced, and use `with client.grant(...)` around the loop that consumes it, "
        "or around the `yield` of a context manager"
    )


def _name(function: Callable[..., Any]) -> str:
    return getattr(function, "__qualname__", repr(function))

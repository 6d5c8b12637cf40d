"""Recognises the classes of other libraries by name, so that none of them has to be imported."""

from __future__ import annotations

import functools


def kinds_of(value: object) -> frozenset[tuple[str, str]]:
    """Returns the package and the name of each class that `value` is an instance of."""
    return _kinds_in(type(value).__mro__)


@functools.lru_cache(maxsize=64)
def _kinds_in(classes: tuple[type, ...]) -> frozenset[tuple[str, str]]:
    return frozenset((kind.__module__.split(".")[0], kind.__name__) for kind in classes)

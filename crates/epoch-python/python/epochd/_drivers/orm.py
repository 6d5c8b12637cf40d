"""Reloads a SQLAlchemy session's objects, which may date from before an admission.

Queries and `Session.get` return what the identity map has, so a correct read would still be stale.
Expiring is not enough: an AsyncSession cannot load on access, nor can a closed session. And
`populate_existing` discards changes that are not flushed.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import sqlalchemy
from sqlalchemy import orm

from .._supported import require_parts

#: Objects per query, which keeps its parameters within the limits of the drivers.
_BATCH = 500


def sessions_on(connection: Any) -> list[Any]:
    """The sessions whose transaction uses `connection`. A connection does not know them."""
    require_parts("sqlalchemy", orm.session, "_sessions")
    sessions = [alive() for alive in orm.session._sessions.valuerefs()]
    roots = [session.get_transaction() for session in sessions if session is not None]
    for root in filter(None, roots):
        require_parts("sqlalchemy", root, "_connections")
    return [root.session for root in roots if root is not None and connection in root._connections]


def reload(session: Any, engine: Any) -> None:
    """Reads again what is loaded from `engine` and has no pending change. It flushes nothing."""
    require_parts("sqlalchemy", session, "_warn_on_events")
    if session._warn_on_events:
        # Called from a mapper event. The flush has planned its statements from these objects.
        return
    # The session's own references are weak, and expiring a relationship drops the others.
    objects = session.identity_map.values()
    deleted = session.deleted
    by_mapper: dict[Any, dict[Any, set[str]]] = {}
    for state in (sqlalchemy.inspect(one) for one in objects if one not in deleted):
        # A token names a shard, which a mapper alone does not lead to.
        if state.identity_token is None and not state.unloaded.issuperset(state.attrs.keys()):
            by_mapper.setdefault(state.mapper, {})[state] = _unchanged(state)
    stale = {mapper: keys for mapper, keys in by_mapper.items() if _is_on(session, mapper, engine)}
    with session.no_autoflush:
        for keys_of in stale.values():
            for state, keys in keys_of.items():
                # Without names, the expiry would cascade, and discard changes.
                if keys:
                    session.expire(state.obj(), keys)
        for mapper, keys_of in stale.items():
            pairs = list(keys_of.items())
            for start in range(0, len(pairs), _BATCH):
                _load(session, mapper, dict(pairs[start : start + _BATCH]))


def _is_on(session: Any, mapper: Any, engine: Any) -> bool:
    try:
        return session.get_bind(mapper).engine is engine
    except sqlalchemy.exc.UnboundExecutionError:
        return False


def _unchanged(state: Any) -> set[str]:
    mapper = state.mapper
    kept = list(mapper.primary_key)
    if state.modified and mapper.version_id_col is not None:
        # The flush must compare the version on which the pending change is based.
        kept.append(mapper.version_id_col)
    # Only the query that gave a query_expression its value knows how to compute it.
    columns = [c for c in mapper.column_attrs if ("query_expression", True) not in c.strategy_key]
    keys = {attribute.key for attribute in (*columns, *mapper.relationships)}
    keys -= {mapper.get_property_by_column(column).key for column in kept}
    return keys.intersection(state.dict, state.unmodified)


def _load(session: Any, mapper: Any, keys_of: dict[Any, set[str]]) -> None:
    """A query fills the expired attributes of the objects that it finds, and no others."""
    wanted = set().union(*keys_of.values())
    options = [
        orm.selectinload(related.class_attribute)
        for related in mapper.relationships
        if related.key in wanted and related.lazy not in ("noload", None)
    ]
    identities = [state.identity for state in keys_of]
    if len(mapper.primary_key) == 1:
        is_wanted = mapper.primary_key[0].in_([value for (value,) in identities])
    else:
        is_wanted = sqlalchemy.tuple_(*mapper.primary_key).in_(identities)
    query = sqlalchemy.select(mapper).where(is_wanted).options(*options)
    found = {sqlalchemy.inspect(one) for one in session.scalars(query).unique()}
    for state, keys in keys_of.items():
        if state not in found:
            # `Session.get` then looks for the row, and returns None if it is gone.
            state.expired = True
        # Deferred columns, and objects that a filter of the application's hides from queries.
        if missing := keys & state.unloaded:
            with suppress(sqlalchemy.exc.InvalidRequestError):
                session.refresh(state.obj(), missing)

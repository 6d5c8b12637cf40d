"""Reloads a SQLAlchemy session's objects, which may have been read before an admission.

Queries and `Session.get` return objects from the identity map, so even a read after the admission
could be stale. Expiring the objects is not enough: neither an AsyncSession nor a closed session can
load on access. `populate_existing` would discard unflushed changes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import sqlalchemy
from sqlalchemy import orm

from .._private_parts import require_parts

#: How many objects one query reloads. The bound keeps the parameter count within drivers' limits.
_BATCH = 500


def sessions_on(connection: Any) -> list[Any]:
    """Returns the sessions that use `connection`.

    A connection keeps no list of its sessions, so this searches all sessions.
    """
    require_parts("sqlalchemy.orm.session", orm.session)
    sessions = [alive() for alive in orm.session._sessions.valuerefs()]
    roots = [session.get_transaction() for session in sessions if session is not None]
    for root in filter(None, roots):
        require_parts("sqlalchemy.SessionTransaction", root)
    return [root.session for root in roots if root is not None and connection in root._connections]


def reload(session: Any, engine: Any) -> None:
    """Reloads the unmodified attributes of objects that came from `engine`, without a flush."""
    require_parts("sqlalchemy.Session", session)
    if session._warn_on_events:
        # The caller is a mapper event inside a flush. The flush has already planned its statements
        # from these objects, so they must not change.
        return
    # Keep strong references to all objects. The session holds them weakly, so expiring a
    # relationship could free them.
    objects = session.identity_map.values()
    deleted = session.deleted
    by_mapper: dict[Any, dict[Any, set[str]]] = {}
    for state in (sqlalchemy.inspect(one) for one in objects if one not in deleted):
        # Skip objects with an identity token: they belong to a shard, which a query by mapper alone
        # would not reach.
        if state.identity_token is None and not state.unloaded.issuperset(state.attrs.keys()):
            by_mapper.setdefault(state.mapper, {})[state] = _unchanged(state)
    stale = {mapper: keys for mapper, keys in by_mapper.items() if _is_on(session, mapper, engine)}
    with session.no_autoflush:
        for keys_of in stale.values():
            for state, keys in keys_of.items():
                # With no attribute names, `expire` would cascade and discard pending changes.
                if keys:
                    session.expire(state.object, keys)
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
        # Keep the old version number: the flush must check the version on which the pending change
        # is based.
        kept.append(mapper.version_id_col)
    # Skip query_expression attributes, because only the original query can compute them.
    require_parts("sqlalchemy.ColumnProperty", next(iter(mapper.column_attrs)))
    columns = [c for c in mapper.column_attrs if ("query_expression", True) not in c.strategy_key]
    keys = {attribute.key for attribute in (*columns, *mapper.relationships)}
    keys -= {mapper.get_property_by_column(column).key for column in kept}
    return keys.intersection(state.dict, state.unmodified)


def _load(session: Any, mapper: Any, keys_of: dict[Any, set[str]]) -> None:
    """Queries the objects again. SQLAlchemy fills in only their expired attributes."""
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
            # Marking the object as expired makes `Session.get` query the row, and return None if it
            # was deleted.
            state.expired = True
        # Refresh what the query did not load: deferred columns, and objects that an application's
        # filter hides.
        if missing := keys & state.unloaded:
            with suppress(sqlalchemy.exc.InvalidRequestError):
                session.refresh(state.object, missing)

"""Validated arguments, in the form that the native module reads."""

from __future__ import annotations

from dataclasses import dataclass, field

from . import _native


@dataclass(frozen=True)
class PemFile:
    """A PEM file, which each new connection reads again."""

    path: str
    #: The file's content at the time of `connect`. A forked child starts from this copy, because
    #: the child may have given up the privileges needed to read the file.
    content: bytes = field(repr=False, compare=False)


@dataclass(frozen=True)
class Settings:
    """The validated arguments of `connect`."""

    endpoints: list[str]
    holder: str
    deadline: float
    token: str | None = field(repr=False)
    token_file: str | None
    ca: PemFile | None
    identity: tuple[PemFile, PemFile] | None
    pin: str | None


@dataclass(frozen=True)
class VerifierSettings:
    """The validated arguments of `Verifier`."""

    cluster: Settings
    audience: str | None
    signatures: int
    trust_file: str | None


@dataclass(frozen=True)
class Step:
    """The arguments of `Client.resume` that place a step in its run."""

    number: int
    attempt: int | None
    beside_from: int | None
    given_up: list[int]
    holder: str | None
    metadata: str | None


@dataclass(frozen=True)
class GrantArguments:
    """The arguments of one grant, or of `Client.resume`. Durations are seconds."""

    #: With `any_of`, this describes the set until one of its scopes is granted.
    scope: str
    audience: list[str]
    signatures: int
    ttl: float = 0
    #: It is infinite for a wait without a limit.
    wait: float = 0
    stall_limit: float | None = None
    lock_delay: float = 0
    metadata: str = ""
    proof: bool = False
    task: str | None = None
    attempt: int | None = None
    #: See `Attempt.is_remembered`.
    forget_attempt: bool = False
    #: The set of `Client.grant_any`, until one of its scopes is granted.
    any_of: _native.ScopeSet | None = None
    #: Whether the grant is from `Client.grant_all`, whose grants share a session in the cluster.
    is_one_of_all: bool = False
    #: The handle of a grant to resume. The terms that it was acquired with then apply.
    handle: str | None = field(default=None, repr=False)
    #: The step that resumes `handle`.
    step: Step | None = None


@dataclass(frozen=True)
class RecordWrite:
    """One write to a record. Without a value, it deletes the record."""

    value: bytes | None
    ttl_ms: int | None
    intent: str | None
    expected_revision: int | None

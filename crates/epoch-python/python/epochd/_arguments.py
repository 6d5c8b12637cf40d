"""Validated arguments, in the form that the native module reads."""

from __future__ import annotations

from dataclasses import dataclass, field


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


@dataclass(frozen=True)
class GrantArguments:
    """The arguments of `Client.grant` or `Client.resume`. Durations are seconds."""

    scope: str
    audience: list[str]
    signatures: int
    ttl: float = 0
    wait: float = 0
    stall_limit: float | None = None
    lock_delay: float = 0
    metadata: str = ""
    proof: bool = False
    task: str | None = None
    attempt: int | None = None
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

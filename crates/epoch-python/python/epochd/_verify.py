"""Verification of a grant's certificate, for the guards that run in this process."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress

from . import _native
from ._errors import CertificateInvalid, Error
from ._lease import Lease


async def verified(
    lease: Lease, result: Callable[[Future[str]], Awaitable[str]]
) -> _native.Certificate:
    """Verifies the lease's certificate.

    If its signing key is unknown, this fetches the trust bundles, and then if necessary a fresh
    certificate.
    """
    await lease.cluster.follow_chain(result)
    certificate = lease.certificate()
    for has_bundles in (False, True):
        try:
            return lease.cluster.verify(certificate, now_ms())
        except CertificateInvalid as error:
            if not error.detail["needs_bundles"]:
                raise
        if has_bundles:
            with suppress(Error):
                certificate = await result(lease.certify())
        else:
            await result(lease.cluster.fetch_chain())
    return lease.cluster.verify(certificate, now_ms())


def now_ms() -> int:
    return time.time_ns() // 1_000_000

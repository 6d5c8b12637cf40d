"""Verifies an epochd certificate with PyJWT: pip install "pyjwt[crypto]"."""

from typing import Any

import jwt

Claims = dict[str, Any]


def verify(certificate: str, keys: jwt.PyJWKClient, cluster_id: str, scope: str) -> Claims:
    """Returns the claims. `scope` is the resource's own name, never one from the request."""
    verified = jwt.decode_complete(
        certificate,
        keys.get_signing_key_from_jwt(certificate),
        algorithms=["EdDSA"],
        issuer=f"epochd:{cluster_id}",
        leeway=30,  # without it, a clock that is slightly behind refuses fresh certificates
        options={"require": ["exp", "iat", "fence"]},
    )
    claims: Claims = verified["payload"]
    if verified["header"].get("typ") != "epoch+jwt" or claims["fence"]["scope"] != scope:
        raise jwt.InvalidTokenError(f"this is not a certificate for {scope}")
    return claims

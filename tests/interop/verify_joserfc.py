"""Verifies a certificate with joserfc, the keys straight from the cluster.

usage: verify_joserfc.py JWKS_URL ISSUER TOKEN

Prints the claims as JSON; exits 1, with the reason on stderr, when it does not verify.
"""

import json
import sys
import urllib.request

from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet


def main() -> int:
    jwks_url, issuer, token = sys.argv[1:]
    with urllib.request.urlopen(jwks_url) as answer:
        jwks = json.load(answer)
    try:
        verified = jwt.decode(token, KeySet.import_key_set(jwks), algorithms=["EdDSA"])
        jwt.JWTClaimsRegistry(
            leeway=30, iss={"essential": True, "value": issuer}, exp={"essential": True}
        ).validate(verified.claims)
        if verified.header.get("typ") != "epoch+jwt":
            raise ValueError("typ is not epoch+jwt")
    except (JoseError, ValueError) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return 1
    print(json.dumps(verified.claims))
    return 0


if __name__ == "__main__":
    sys.exit(main())

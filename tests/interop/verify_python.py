"""Verifies certificates with a stock library, which gets its keys straight from the cluster.

usage: verify_python.py pyjwt|jwcrypto|joserfc JWKS_URL ISSUER TOKEN...

Prints one line of JSON for each token: its claims, or a string that says why it was refused.
"""

import json
import sys
import urllib.request


def with_pyjwt(jwks, issuer, token):
    import jwt

    key = jwt.PyJWKSet.from_dict(jwks)[jwt.get_unverified_header(token)["kid"]]
    required = {"require": ["iss", "iat", "exp", "jti", "fence"]}
    return jwt.decode(token, key, ["EdDSA"], required, issuer=issuer, leeway=30)


def with_jwcrypto(jwks, issuer, token):
    from jwcrypto import jwk, jwt

    keys = jwk.JWKSet.from_json(json.dumps(jwks))
    required = {"iss": issuer, "iat": None, "exp": None, "jti": None, "fence": None}
    return json.loads(jwt.JWT(jwt=token, key=keys, algs=["EdDSA"], check_claims=required).claims)


def with_joserfc(jwks, issuer, token):
    from joserfc import jwt
    from joserfc.jwk import KeySet

    verified = jwt.decode(token, KeySet.import_key_set(jwks), algorithms=["EdDSA"])
    jwt.JWTClaimsRegistry(
        leeway=30, iss={"essential": True, "value": issuer}, exp={"essential": True}
    ).validate(verified.claims)
    if verified.header.get("typ") != "epoch+jwt":
        raise ValueError("typ is not epoch+jwt")
    return verified.claims


def main():
    library, jwks_url, issuer, *tokens = sys.argv[1:]
    verify = {"pyjwt": with_pyjwt, "jwcrypto": with_jwcrypto, "joserfc": with_joserfc}[library]
    with urllib.request.urlopen(jwks_url) as response:
        jwks = json.load(response)
    for token in tokens:
        try:
            print(json.dumps(verify(jwks, issuer, token)))
        except Exception as error:
            print(json.dumps(f"{type(error).__name__}: {error}"))


if __name__ == "__main__":
    main()

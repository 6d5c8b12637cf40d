"""Verifies one certificate with PyJWT again and again, with keys that it caches for one second.

usage: follow_jwks.py JWKS_URL TOKEN

Prints "accepted" once. Exits with 0 when the cluster no longer publishes the certificate's key.
"""

import sys
import time

import jwt

if __name__ == "__main__":
    url, token = sys.argv[1:]
    keys = jwt.PyJWKClient(url, lifespan=1)
    jwt.decode(token, keys.get_signing_key_from_jwt(token), algorithms=["EdDSA"], leeway=30)
    print("accepted", flush=True)
    kid = jwt.get_unverified_header(token)["kid"]
    while keys.match_kid(keys.get_signing_keys(), kid):
        time.sleep(0.1)

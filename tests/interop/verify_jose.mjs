// Verifies certificates with jose, which gets its keys straight from the cluster.
//
// usage: node verify_jose.mjs JWKS_URL ISSUER TOKEN...
//
// Prints one line of JSON for each token: its claims, or a string that says why it was refused.
import { createRemoteJWKSet, errors, jwtVerify } from 'jose';

const [jwksUrl, issuer, ...tokens] = process.argv.slice(2);

for (const token of tokens) {
  try {
    const { payload } = await jwtVerify(token, createRemoteJWKSet(new URL(jwksUrl)), {
      algorithms: ['EdDSA'],
      clockTolerance: 30,
      issuer,
      requiredClaims: ['iat', 'exp', 'jti', 'fence'],
      typ: 'epoch+jwt',
    });
    console.log(JSON.stringify(payload));
  } catch (error) {
    if (!(error instanceof errors.JOSEError)) throw error;
    console.log(JSON.stringify(`${error.name}: ${error.message}`));
  }
}

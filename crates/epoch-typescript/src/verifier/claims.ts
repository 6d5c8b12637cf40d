// Reads the claims of a token whose signatures have been verified, and runs the checks that do not depend on the time.

import { Buffer } from 'node:buffer';
import { checkHolder, checkScope } from '../values.js';
import type { Fence } from './fence.js';
import * as fields from './fields.js';
import { Invalid, quoted } from './invalid.js';
import { type JsonObject, shown } from './json.js';

const AUDIENCES_MAX = 16;
export const AUDIENCE_BYTES_MAX = 256;
/** Other members of the claim `fence` are refused, because they could change the fence's meaning. */
const FENCE_MEMBERS = ['scope', 'incarnation', 'epoch', 'group', 'term', 'leader', 'index', 'offset', 'grant'];

export interface Claims extends fields.Validity {
  fence: Fence;
}

export function readClaims(map: JsonObject, cluster: string, audience: string | undefined): Claims {
  const issuer = fields.text(map, 'iss');
  if (issuer !== `epochd:${cluster}`) {
    throw new Invalid('Issuer', `the issuer is ${quoted(issuer)}, expected "epochd:${cluster}"`);
  }
  const audiences = readAudiences(map);
  checkAudience(audiences, audience);
  const claims = { ...fields.validity(map), fence: readFence(map) };
  const excess = outOfBounds(claims, audiences);
  if (excess) throw new Invalid('ClaimBounds', `the claims are out of bounds: ${excess}`);
  if (map.has('cnf')) {
    const confirmation = fields.object(map, 'cnf');
    fields.onlyMembers(confirmation, 'the claim cnf', ['jkt']);
    fields.bytes32(confirmation, 'cnf.jkt');
  }
  return claims;
}

function readAudiences(map: JsonObject): string[] {
  const found = map.get('aud');
  if (found === undefined) return [];
  // A single audience need not be in a list: RFC 7519, section 4.1.3.
  const list = Array.isArray(found) ? found : [found];
  if (list.length > 0 && list.every((item) => typeof item === 'string') && new Set(list).size === list.length) {
    return list;
  }
  throw fields.malformed('aud', 'text or a list of text, none twice');
}

/** A certificate that names audiences is restricted to them. A verifier that has no audience is not one of them. */
function checkAudience(audiences: string[], expected: string | undefined): void {
  if (expected === undefined ? audiences.length === 0 : audiences.includes(expected)) return;
  if (audiences.length > 0) {
    throw new Invalid('Audience', "the certificate is for another audience; ask for one with this resource's aud");
  }
  const step = `ask for one with aud ${JSON.stringify(expected)}`;
  throw new Invalid('AudienceMissing', `the certificate names no audience; ${step}`);
}

function readFence(claims: JsonObject): Fence {
  const map = fields.object(claims, 'fence');
  fields.onlyMembers(map, 'the claim fence', FENCE_MEMBERS);
  const scope = readName(map, 'fence.scope', 'Scope', checkScope);
  const epoch = fields.value(map, 'fence.epoch');
  if (typeof epoch !== 'number' || epoch === 0) {
    throw new Invalid('Epoch', `the epoch is ${shown(epoch)}; it must be an integer from 1 to 2^53 - 1`);
  }
  const fence = {
    scope,
    epoch,
    incarnation: fields.uuid(map, 'fence.incarnation'),
    group: fields.number(map, 'fence.group', 32),
    term: fields.number(map, 'fence.term'),
    leader: fields.number(map, 'fence.leader'),
    index: fields.number(map, 'fence.index'),
    offset: fields.number(map, 'fence.offset', 32),
  };
  if (claims.has('sub') !== map.has('grant')) {
    throw new Invalid('GrantIncomplete', 'sub and fence.grant must both be there, or neither');
  }
  if (!map.has('grant')) return fence;
  const holder = readName(claims, 'sub', 'Holder', checkHolder);
  return { ...fence, holder, grant: fields.bytes32(map, 'fence.grant') };
}

function readName(map: JsonObject, path: string, check: string, checkName: (name: string) => string): string {
  const name = fields.text(map, path);
  try {
    return checkName(name);
  } catch (error) {
    throw new Invalid(check, `${path}: ${(error as Error).message}`);
  }
}

/** Describes the first claim that is out of bounds, if there is one. */
function outOfBounds({ iat, exp, jti }: Claims, audiences: string[]): string | undefined {
  if (exp <= iat) return `exp ${exp} is not after iat ${iat}; ask for a longer validity`;
  if (audiences.length > AUDIENCES_MAX) {
    return `${audiences.length} audiences are given; at most ${AUDIENCES_MAX} are allowed`;
  }
  const lengths = audiences.map((audience) => wrongLength('an audience', audience, AUDIENCE_BYTES_MAX));
  return wrongLength('jti', jti, fields.JTI_BYTES_MAX) ?? lengths.find(Boolean);
}

function wrongLength(name: string, text: string, bytesMax: number): string | undefined {
  const length = Buffer.byteLength(text);
  return length === 0 || length > bytesMax ? `${name} has ${length} bytes; give it 1 to ${bytesMax}` : undefined;
}

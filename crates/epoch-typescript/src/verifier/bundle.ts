// A trust bundle: the keys that may sign for a cluster, and until when. All its times are in seconds.

import { Buffer } from 'node:buffer';
import { SIGNATURES_MAX } from '../values.js';
import * as fields from './fields.js';
import { Invalid } from './invalid.js';
import { type Json, parseObject } from './json.js';
import { Key } from './key.js';

const BYTES_MAX = 4 * 1024;
const KEYS_MAX = 32;
const LIFETIME_S_MIN = 10;
const LIFETIME_S_MAX = 3653 * 86_400;
const AGE_S_MAX = 86_400;
const MEMBERS = ['iss', 'incarnation', 'sequence', 'root', 'iat', 'exp', 'lifetime', 'max_age', 'keys'];

export interface BundleKey {
  node: number;
  key: Key;
  /** When the node starts to sign with the key. */
  since: number;
}

export interface Bundle {
  cluster: string;
  incarnation: string;
  sequence: number;
  root: Key;
  iat: number;
  exp: number;
  lifetime: number;
  maxAge: number;
  keys: BundleKey[];
}

export function parseBundle(payload: Uint8Array): Bundle {
  if (payload.length > BYTES_MAX) {
    const cause = `the bundle has ${payload.length} bytes; at most ${BYTES_MAX} are accepted`;
    throw new Invalid('TooLarge', `${cause}; drop old keys`);
  }
  const map = parseObject(payload, 'Malformed', 'the bundle is');
  fields.onlyMembers(map, 'the bundle', MEMBERS);
  const bundle = {
    cluster: fields.cluster(map),
    incarnation: fields.uuid(map, 'incarnation'),
    sequence: fields.number(map, 'sequence'),
    root: new Key(fields.bytes32(map, 'root')),
    iat: fields.number(map, 'iat'),
    exp: fields.number(map, 'exp'),
    lifetime: fields.number(map, 'lifetime'),
    maxAge: fields.number(map, 'max_age'),
    keys: readKeys(fields.value(map, 'keys')),
  };
  checkTerms(bundle);
  checkKeys(bundle);
  return bundle;
}

/** Orders bundles from old to new: by incarnation, then by sequence number. */
export function compareRanks(one: Bundle, other: Bundle): number {
  if (one.incarnation === other.incarnation) return one.sequence - other.sequence;
  return one.incarnation < other.incarnation ? -1 : 1;
}

export function rankText({ sequence, incarnation }: Bundle): string {
  return `${sequence} of incarnation ${incarnation}`;
}

export function findKey({ keys }: Bundle, kid: string): Key | undefined {
  return keys.find(({ key }) => key.id === kid)?.key;
}

export function nodeCount(keys: readonly BundleKey[]): number {
  return new Set(keys.map(({ node }) => node)).size;
}

/** Counts the different nodes that own one of the signers' keys. A node with two keys counts once. */
export function nodesAmong({ keys }: Bundle, signers: readonly { kid: string }[]): number {
  return nodeCount(keys.filter(({ key }) => signers.some(({ kid }) => kid === key.id)));
}

function readKeys(list: Json): BundleKey[] {
  if (!Array.isArray(list)) throw fields.malformed('keys', 'a list');
  return list.map((map) => {
    if (!(map instanceof Map)) throw fields.malformed('keys', 'a list of objects');
    fields.onlyMembers(map, 'a key of the bundle', ['node', 'x', 'since']);
    return {
      node: fields.number(map, 'keys.node'),
      key: new Key(fields.bytes32(map, 'keys.x')),
      since: fields.number(map, 'keys.since'),
    };
  });
}

function checkTerms({ sequence, iat, exp, lifetime, maxAge }: Bundle): void {
  checkBounds('sequence', sequence, 1);
  checkBounds('lifetime', lifetime, LIFETIME_S_MIN, LIFETIME_S_MAX);
  checkBounds('max_age', maxAge, 1, AGE_S_MAX);
  if (exp <= iat) throw new Invalid('ValidityEmpty', `exp ${exp} is not after iat ${iat}; choose a longer lifetime`);
  if (maxAge >= lifetime) {
    throw new Invalid('AgeNotBelowLifetime', `max_age ${maxAge} s is not below lifetime ${lifetime} s; shorten it`);
  }
}

function checkKeys({ keys, root }: Bundle): void {
  if (keys.length === 0 || keys.length > KEYS_MAX) {
    throw new Invalid('KeyCount', `the bundle has ${keys.length} keys; it must have 1 to ${KEYS_MAX}; retire old ones`);
  }
  const seen = new Set<string>();
  for (const { node, key } of keys) {
    checkBounds('keys.node', node, 1);
    if (key.id === root.id) {
      throw new Invalid('RootAmongKeys', "the root key is listed as a node's key; a node must have a key of its own");
    }
    if (seen.has(key.id)) {
      throw new Invalid('KeyTwice', `the key ${key.id} appears twice in the bundle; list each key once`);
    }
    seen.add(key.id);
  }
  const nodes = nodeCount(keys);
  if (nodes > SIGNATURES_MAX) {
    throw new Invalid('TooManyNodes', `the bundle has keys of ${nodes} nodes; at most ${SIGNATURES_MAX} are allowed`);
  }
  if (keys.toSorted(compareKeys).some((key, at) => key !== keys[at])) {
    throw new Invalid('KeyOrder', "the bundle's keys are not ordered by node, since and x; sort them");
  }
}

/** The last criterion is the keys' bytes. Base64url sorts differently. */
function compareKeys(one: BundleKey, other: BundleKey): number {
  const bytes = ({ key }: BundleKey) => Buffer.from(key.x, 'base64url');
  return one.node - other.node || one.since - other.since || bytes(one).compare(bytes(other));
}

function checkBounds(name: string, value: number, least: number, most = Number.MAX_SAFE_INTEGER): void {
  if (least <= value && value <= most) return;
  throw new Invalid('OutOfBounds', `${name} of the bundle is ${value}; it must be from ${least} to ${most}`);
}

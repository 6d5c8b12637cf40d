// Reads and validates options and environment variables.

import { homedir } from 'node:os';
import { resolve } from 'node:path';
import process from 'node:process';
import { createSecureContext } from 'node:tls';
import { FORGET_ATTEMPT, optionalAttempt } from './attempts/task.js';
import { UsageError } from './errors.js';
import type { Handle } from './handle.js';
import type { ConnectOptions, GrantOptions, ResumeOptions } from './options.js';
import { scopeListOf, type ScopeSet, scopeSetOf } from './scope-set.js';
import { type Credential, isPem, isToken, readCredential } from './transport/files.js';
import { mayCarryToken, parseOrigin, type Route } from './transport/route.js';
import { checkHolder, checkOptions, checkScope, checkSignal, durationMs, lockDelayMs } from './values.js';
import { SIGNATURES_MAX, text, texts, waitMs, whole } from './values.js';

const ENDPOINTS_DEFAULT = '127.0.0.1:7600,127.0.0.1:7601,127.0.0.1:7602';
const CONNECT_OPTIONS =
  'endpoints holder ttl task attempt barriers deadline token tokenFile ca cert key guardSchema fetch keepalive';
const GRANT_OPTIONS = 'wait signal ttl task attempt stallLimit lockDelay metadata audience signatures proof barriers';
const FILE_VARIABLES = { tokenFile: 'TOKEN_FILE', ca: 'CA', cert: 'CERT', key: 'KEY' };
/** A shorter deadline is refused, because the user most likely meant the number as seconds. */
const DEADLINE_MS_MIN = 100;

export type Settings = ReturnType<typeof settingsOf>;
export interface GrantRequest extends ReturnType<typeof requestOf> {
  /** The set of which any one scope is wanted. `scope` is then the set's first scope. */
  anyOf?: ScopeSet;
  /** The scopes that are all wanted. `scope` is then the first of them. */
  allOf?: readonly string[];
  /** The part of `waitMs` that earlier sessions of this request have used. */
  waitedMs?: number;
  /** The paths of those sessions, until a new session has closed them. An outage may have kept them in the queue. */
  lapsedPaths?: string[];
}

export function settingsOf(options: ConnectOptions) {
  checkOptions('connect()', options, CONNECT_OPTIONS.split(' '));
  const { fetch, keepalive = fetch ? 'timers' : 'thread' } = options;
  if (!['thread', 'timers'].includes(keepalive)) throw new UsageError("keepalive must be 'thread' or 'timers'");
  if (fetch !== undefined && typeof fetch !== 'function') throw new UsageError('fetch must be a function');
  if (fetch && keepalive === 'timers' && (options.ca ?? options.cert ?? options.key)) {
    throw new UsageError('ca, cert and key do not reach your fetch; set TLS up there and give https:// endpoints');
  }
  if (options.token !== undefined && options.tokenFile !== undefined) {
    throw new UsageError('give token or tokenFile, not both');
  }
  const guardSchema = text('guardSchema', options.guardSchema ?? 'epoch_guard')
    .trim()
    .toLowerCase();
  if (!/^(?!pg_)[a-z_]\w{0,62}$/.test(guardSchema)) {
    throw new UsageError(`guardSchema ${JSON.stringify(guardSchema)} is no schema's name; use letters, digits and _`);
  }
  return {
    holder: options.holder === undefined ? undefined : checkHolder(options.holder),
    ttlMs: durationMs('ttl', options.ttl ?? '10s', 1000),
    attempt: optionalAttempt(options),
    barriers: barriersOf(options),
    deadlineMs: durationMs('deadline', options.deadline ?? '10s', DEADLINE_MS_MIN),
    wantsThread: keepalive === 'thread',
    guardSchema,
    fetch,
  };
}

export function requestOf(scope: string, options: GrantOptions, settings: Settings) {
  checkOptions('grant()', options, GRANT_OPTIONS.split(' '));
  const { stallLimit, lockDelay = 0, signal } = options;
  const barriers = barriersOf(options);
  checkSignal(signal);
  return {
    scope: checkScope(scope),
    waitMs: waitMs(options.wait ?? 0),
    ttlMs: durationMs('ttl', options.ttl ?? settings.ttlMs, 1000),
    attempt: optionalAttempt(options),
    forgetsAttempt: FORGET_ATTEMPT in options,
    stallLimitMs: stallLimit === undefined ? undefined : durationMs('stallLimit', stallLimit, 1000),
    lockDelayMs: lockDelayMs(lockDelay),
    metadata: text('metadata', options.metadata ?? ''),
    audience: texts('audience', options.audience ?? []),
    signatures: whole('signatures', options.signatures ?? 1, 1, SIGNATURES_MAX),
    proof: Boolean(options.proof),
    barriers: [...new Set([...(settings.barriers ?? []), ...(barriers ?? [])])],
    namesBarriers: (barriers ?? settings.barriers) !== undefined,
    needsBarriers: (barriers ?? settings.barriers)?.length !== 0,
  };
}

export function anyRequestOf(scopes: Iterable<string>, options: GrantOptions, settings: Settings): GrantRequest {
  const anyOf = scopeSetOf(scopes);
  return { ...requestOf(anyOf.first, options, settings), anyOf };
}

export function allRequestOf(scopes: Iterable<string>, options: GrantOptions, settings: Settings): GrantRequest {
  const allOf = scopeListOf(scopes);
  const request = requestOf(allOf[0], options, settings);
  if (options.wait !== undefined) {
    throw new UsageError('an acquire of several scopes cannot wait; omit wait, and try again after ScopeHeld');
  }
  return allOf.length > 1 ? { ...request, allOf } : request;
}

/** Returns the request of a resumed grant. Its TTL is a placeholder until the cluster has reported the real one. */
export function resumeRequestOf({ scope, audience, signatures }: Handle, options: ResumeOptions, settings: Settings) {
  return requestOf(scope, { signal: options.signal, barriers: options.barriers, audience, signatures }, settings);
}

function barriersOf({ barriers }: Pick<GrantOptions, 'barriers'>): readonly object[] | undefined {
  if (barriers === undefined) return undefined;
  if (!Array.isArray(barriers)) throw new UsageError('barriers must be an array, as in barriers: [pool]');
  return [...(barriers as object[])];
}

export function routeOf(options: ConnectOptions, { sendsToken = true } = {}): Route {
  const [ca, cert, key] = [file('ca', options), file('cert', options), file('key', options)];
  checkIdentity(cert, key);
  const token = sendsToken ? tokenOf(options) : undefined;
  const given = texts('endpoints', options.endpoints ?? variable('ENDPOINTS') ?? ENDPOINTS_DEFAULT);
  const origins = (given.join().match(/[^\s,]+/g) ?? ['']).map((endpoint) => {
    const origin = parseOrigin(endpoint, Boolean(ca ?? cert));
    if (!origin) {
      const shown = JSON.stringify(endpoint.replace(/[^/]*@/, '…@'));
      throw new UsageError(`${shown} is not an endpoint; write host:port, as in 127.0.0.1:7600`);
    }
    if (token && !mayCarryToken(origin)) {
      throw new UsageError(`the token would travel to ${origin} in plaintext; give ca, or an https:// endpoint`);
    }
    return origin;
  });
  return { origins: [...new Set(origins)], token, ca, cert, key };
}

function tokenOf(options: ConnectOptions): Credential | undefined {
  const token =
    options.token === undefined ? file('tokenFile', options) : { text: text('token', options.token).trim() };
  if (token && !isToken(token.text)) {
    const step = 'give at most 8,192 printable ASCII characters without spaces';
    throw new UsageError(`${token.path ?? 'token'} holds no token; ${step}`);
  }
  return token;
}

function checkIdentity(cert?: Credential, key?: Credential): void {
  if (!cert && !key) return;
  if (!cert || !key) {
    throw new UsageError('a certificate is used with its key; give both cert and key (EPOCHCTL_CERT and EPOCHCTL_KEY)');
  }
  try {
    createSecureContext({ cert: cert.text, key: key.text });
  } catch (error) {
    throw new UsageError(`cert and key are unusable (${String(error)}); give a certificate and its unencrypted key`);
  }
}

function file(name: keyof typeof FILE_VARIABLES, options: ConnectOptions): Credential | undefined {
  const given = options[name] ?? variable(FILE_VARIABLES[name]);
  if (given === undefined) return undefined;
  // The path is made absolute, because the file is read again later, possibly after a chdir.
  const path = resolve(text(`the path ${name}`, given).replace(/^~(?=\/)/, () => homedir()));
  let cause = 'it is not PEM';
  try {
    const credential = readCredential(path);
    if (name === 'tokenFile' || isPem(credential.text)) return credential;
  } catch (error) {
    cause = (error as { code?: string }).code ?? 'it is unreadable';
  }
  // Hide a value that looks like a secret: the user may have passed the secret itself instead of its file's name.
  const shown = /-----BEGIN|^[^/\\]{32,}$/.test(given) ? 'that text' : JSON.stringify(path);
  throw new UsageError(
    `cannot read ${shown}: ${cause}; give a file's path as ${name} or in EPOCHCTL_${FILE_VARIABLES[name]}`,
  );
}

/** An empty variable counts as unset, as it does for epochctl. */
function variable(name: string): string | undefined {
  const value = process.env[`EPOCHCTL_${name}`]?.trim();
  return value === '' ? undefined : value;
}

// How a cluster is reached: plain data, so that the keepalive thread can get a copy.

import type { Credential } from './files.js';

export interface Route {
  /** Each is `scheme://host:port`. */
  origins: string[];
  token?: Credential;
  ca?: Credential;
  cert?: Credential;
  key?: Credential;
  /** The `CLUSTER_ID/INCARNATION` that the client stays with, once it has reached one. */
  home?: string;
  /** The last answer for each host's name. */
  hosts?: Map<string, KnownHost>;
}

export interface HostAddress {
  address: string;
  family: number;
}

export interface KnownHost {
  addresses: HostAddress[];
  /** By the wall clock, which all threads share. */
  atUnixMs: number;
  tookMs: number;
}

/** `host:port`, or a URL without a path. */
export function parseOrigin(endpoint: string, isTls: boolean): string | undefined {
  const [, scheme, host, port] = /^(https?:\/\/)?([\w.-]+|\[[\da-f:.]+\])(:\d+)?\/?$/i.exec(endpoint) ?? [];
  if (!host || !(scheme ?? port) || port === ':0') return undefined;
  const url = `${scheme ?? (isTls ? 'https://' : 'http://')}${host}${port ?? ''}`;
  return URL.canParse(url) ? new URL(url).origin : undefined;
}

/** A token travels in plaintext only within this host. */
export function mayCarryToken(origin: string): boolean {
  return /^https:|^http:\/\/(localhost|127(\.\d+){3}|\[::1\])(:\d+)?$/.test(origin);
}

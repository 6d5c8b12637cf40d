// Describes how a cluster is reached. The description is plain data, so that the keepalive thread can get a copy.

import type { Credential } from './files.js';

export interface Route {
  /** The endpoints, each as `scheme://host:port`. */
  origins: string[];
  token?: Credential;
  ca?: Credential;
  cert?: Credential;
  key?: Credential;
  /** The `CLUSTER_ID/INCARNATION` that the client stays with, once it has reached one. */
  home?: string;
  /** The last lookup's result for each host name. */
  hosts?: Map<string, KnownHost>;
}

export interface HostAddress {
  address: string;
  family: number;
}

export interface KnownHost {
  addresses: HostAddress[];
  /** When the lookup ended, by the wall clock, which all threads share. */
  atUnixMs: number;
  tookMs: number;
}

/** Parses `host:port`, or a URL without a path. Returns undefined for anything else. */
export function parseOrigin(endpoint: string, isTls: boolean): string | undefined {
  const [, scheme, host, port] = /^(https?:\/\/)?([\w.-]+|\[[\da-f:.]+\])(:\d+)?\/?$/i.exec(endpoint) ?? [];
  if (!host || !(scheme ?? port) || port === ':0') return undefined;
  const url = `${scheme ?? (isTls ? 'https://' : 'http://')}${host}${port ?? ''}`;
  return URL.parse(url)?.origin;
}

/** Whether a token may be sent to `origin`. Plain HTTP is allowed only to the loopback interface. */
export function mayCarryToken(origin: string): boolean {
  return /^https:|^http:\/\/(localhost|127(\.\d+){3}|\[::1\])(:\d+)?$/.test(origin);
}

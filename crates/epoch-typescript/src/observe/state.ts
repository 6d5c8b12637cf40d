// Reads who holds one scope, or the scopes under a prefix.

import type { Cluster } from '../cluster.js';
import { EpochError, nodeTooOld } from '../errors.js';
import { type Page, pages } from '../transport/pages.js';
import { checkName } from '../values.js';

/** A scope's holder and its grant. */
export interface Holding {
  scope: string;
  holder: string;
  epoch: number;
  /** The text that the holder gave with its grant, such as its address. */
  metadata: string;
  /** When the epoch was granted, by the cluster's clock. It is undefined if the node has no record of that. */
  granted: Date | undefined;
}

interface Queue {
  /** The number of waits for the scope, or for a set that contains it. */
  waiting: number;
  /** Whether the lock delay of an expired grant blocks the scope. */
  delayed: boolean;
}

export type HeldScope = { held: true } & Holding & Queue;
export type FreeScope = { held: false; scope: string } & { [Name in Exclude<keyof Holding, 'scope'>]?: never } & Queue;
export type ScopeState = HeldScope | FreeScope;

/** The held scopes in byte order. Pass `cursor` to `watch` as `after`, to get every change since the list began. */
export type ScopeList = HeldScope[] & { readonly cursor: string };

/** @internal The fields that a held scope and an event have in common on the wire. */
export interface WireHolding {
  scope: string;
  holder?: string;
  epoch?: number;
  metadata?: string;
  granted_ms?: number;
}

type WireState = WireHolding & Queue & { held: boolean };

interface ScopePage extends Page {
  scopes: WireState[];
  cursor: string;
}

/** @internal */
export function holdingOf({ scope, holder = '', epoch = 0, metadata = '', granted_ms }: WireHolding): Holding {
  return { scope, holder, epoch, metadata, granted: granted_ms === undefined ? undefined : new Date(granted_ms) };
}

/** @internal */
export const checkPrefix = (value: unknown): string => (value === '' ? '' : checkName('prefix', value, 512));

/**
 * @internal Whether a node has refused a query as a whole. The package has checked each value, and a node names the
 * field of a bad value. So the node lacks one of the query's fields.
 */
export function isUnknownQuery(error: unknown): boolean {
  return error instanceof EpochError && error.reason === 'INVALID_ARGUMENT' && error.detail.field === undefined;
}

/** @internal */
export async function readScope(cluster: Cluster, scope: string): Promise<ScopeState> {
  const path = `/v1/scope?queue_limit=1&scope=${encodeURIComponent(scope)}`;
  const { body } = await cluster.call<WireState>({ method: 'GET', path });
  return body.held ? heldScopeOf(body) : { scope, held: false, waiting: body.waiting, delayed: body.delayed };
}

/** @internal */
export async function listScopes(cluster: Cluster, prefix: string): Promise<ScopeList> {
  const path = `/v1/scopes?limit=1000&readable_only=true&prefix=${encodeURIComponent(prefix)}`;
  const scopes: HeldScope[] = [];
  let cursor: string | undefined;
  try {
    for await (const page of pages(cluster.pool, path, (request) => cluster.call<ScopePage>(request))) {
      cursor ??= page.cursor;
      scopes.push(...page.scopes.map(heldScopeOf));
    }
  } catch (error) {
    throw isUnknownQuery(error) ? nodeTooOld('list()') : error;
  }
  return Object.defineProperty(scopes, 'cursor', { value: cursor }) as ScopeList;
}

function heldScopeOf(state: WireState): HeldScope {
  return { ...holdingOf(state), held: true, waiting: state.waiting, delayed: state.delayed };
}

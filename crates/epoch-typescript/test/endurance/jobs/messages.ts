// The messages between the test and its worker processes.

import type { Fault } from './plan.js';

export const QUEUE = 'endurance';
export const RESOURCES = ['PostgreSQL', 'the gateway'] as const;
export type Resource = (typeof RESOURCES)[number];

/** A worker's only argument, as JSON. */
export interface WorkerSettings {
  seed: string;
  valkeySocket: string;
  databaseUrl: string;
  gatewayUrl: string;
  bug?: 'attempts left out' | 'number in the intent';
}

/** Identifies an attempt. When the test sends this to a worker, the worker ends that attempt's hang. */
export interface Attempt {
  job: number;
  attempt: number;
}

export type Step =
  | { step: 'started' }
  // The gateway's barrier has returned.
  | { step: 'granted'; epoch: number }
  // PostgreSQL's barrier has returned too.
  | { step: 'fenced' }
  | { step: 'fault'; fault: Fault }
  | { step: 'replayed' | 'refused'; resource: Resource }
  | { step: 'threw'; error: string; hadGrant: boolean }
  | { step: 'ended' };

export type Report = Attempt & Step;

export function keyOf({ job, attempt }: Attempt): string {
  return `${job}/${attempt}`;
}

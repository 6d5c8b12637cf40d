// Replaces certificates before they expire, and when their signing key leaves the trust bundle.

import { Buffer } from 'node:buffer';
import { nowMs, pause } from './clock.js';
import { call } from './transport/call.js';
import type { Pool } from './transport/pool.js';

const CHECK_INTERVAL_MS = 5000;

export interface Certified {
  readonly certificate: string;
  /** When it was requested, on the lease clock. So a wrong wall clock does no harm. */
  readonly certifiedMs: number;
  certify(): Promise<string>;
}

/** The header (0) or the claims (1) of an unverified JWT; empty if they are unreadable. */
export function jwtPart(token: string, index: 0 | 1): Record<string, unknown> {
  try {
    return { ...(JSON.parse(Buffer.from(token.split('.')[index] ?? '', 'base64url').toString()) as object) };
  } catch {
    return {};
  }
}

/** `keys` are the ids of the keys in the newest bundle, if they are known. */
export function needsRenewal(certificate: string, ageMs: number, keys?: unknown[]): boolean {
  const { iat, exp } = jwtPart(certificate, 1);
  if (ageMs >= (Number(exp) - Number(iat)) * 1000 * 0.75) return true;
  // One such key spoils a certificate with several signatures.
  return keys !== undefined && certificate.split(',').some((part) => !keys.includes(jwtPart(part, 0).kid));
}

export class CertificateWatch {
  readonly #grants = new Set<Certified>();
  #isRunning = false;

  constructor(readonly pool: Pool) {}

  add(grant: Certified): void {
    this.#grants.add(grant);
    if (!this.#isRunning) void this.#run();
  }

  delete(grant: Certified): void {
    this.#grants.delete(grant);
  }

  /** What fails is left to the next round. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    for (;;) {
      await pause(CHECK_INTERVAL_MS, { isBackground: true });
      if (this.#grants.size === 0) break;
      const keys = await this.#keys().catch(() => undefined);
      for (const grant of this.#grants) {
        if (needsRenewal(grant.certificate, nowMs() - grant.certifiedMs, keys)) {
          await grant.certify().catch(() => undefined);
        }
      }
    }
    this.#isRunning = false;
  }

  async #keys(): Promise<string[]> {
    const request = { method: 'GET', path: '/.well-known/jwks.json' } as const;
    const { body } = await call<{ keys: { kid: string }[] }>(this.pool, request, { deadlineMs: CHECK_INTERVAL_MS });
    return body.keys.map(({ kid }) => kid);
  }
}

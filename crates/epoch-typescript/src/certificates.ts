// Replaces certificates before they expire, and when their signing key leaves the trust bundle.

import { Buffer } from 'node:buffer';
import { nowMs, pause } from './clock.js';
import { call } from './transport/call.js';
import type { Pool } from './transport/pool.js';

const CHECK_INTERVAL_MS = 5000;

export interface Certified {
  readonly certificate: string;
  /** When the certificate was requested. The time is on the lease clock, so a wrong wall clock does no harm. */
  readonly certifiedMs: number;
  certify(): Promise<string>;
}

/** Decodes a JWT's header (0) or claims (1) without verifying it. Returns `{}` if the part is unreadable. */
export function jwtPart(token: string, index: 0 | 1): Record<string, unknown> {
  try {
    return { ...(JSON.parse(Buffer.from(token.split('.')[index] ?? '', 'base64url').toString()) as object) };
  } catch {
    return {};
  }
}

/** The fields that decide when a certificate is renewed. They are cached, because each round checks every grant. */
interface Summary {
  certificate: string;
  lifetimeMs: number;
  keys: unknown[];
}

export function summaryOf(certificate: string): Summary {
  const { iat, exp } = jwtPart(certificate, 1);
  const keys = certificate.split(',').map((part) => jwtPart(part, 0).kid);
  return { certificate, lifetimeMs: (Number(exp) - Number(iat)) * 1000, keys };
}

/**
 * Returns whether a certificate must be renewed. `trusted` lists the key ids of the newest trust bundle, or is
 * undefined if the bundle could not be fetched.
 */
export function needsRenewal({ lifetimeMs, keys }: Summary, ageMs: number, trusted?: unknown[]): boolean {
  // A certificate with several signatures needs renewal as soon as one of its keys is not trusted.
  return ageMs >= lifetimeMs * 0.75 || (trusted !== undefined && keys.some((key) => !trusted.includes(key)));
}

export class CertificateWatch {
  readonly #grants = new Map<Certified, Summary | undefined>();
  #isRunning = false;

  constructor(private readonly pool: Pool) {}

  add(grant: Certified): void {
    this.#grants.set(grant, undefined);
    if (!this.#isRunning) void this.#run();
  }

  delete(grant: Certified): void {
    this.#grants.delete(grant);
  }

  /** Renews certificates in rounds until no grant is left. A failed renewal is retried in the next round. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    for (;;) {
      await pause(CHECK_INTERVAL_MS, { isBackground: true });
      if (this.#grants.size === 0) break;
      const keys = await this.#keys().catch(() => undefined);
      for (const [grant, known] of this.#grants) {
        const summary = known?.certificate === grant.certificate ? known : summaryOf(grant.certificate);
        if (summary !== known) this.#grants.set(grant, summary);
        if (needsRenewal(summary, nowMs() - grant.certifiedMs, keys)) {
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

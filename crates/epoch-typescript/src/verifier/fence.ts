// The fencing rule, and the text in which a resource stores a fence.
//
// Invariant: a scope's fence never falls, and a write is admitted only under the grant that is at the fence
// afterwards. Otherwise a paused holder could wake up and overwrite its successor's work.

import { hash } from 'node:crypto';
import { CertificateInvalid, EpochForked, FenceDamaged, IncarnationVoid, type Refused } from '../errors.js';
import { Superseded, UsageError } from '../errors.js';
import { checkOptions, kindOf } from '../values.js';
import { UUID } from './fields.js';
import { quoted } from './invalid.js';

/** `INCARNATION:EPOCH:OWNER`. The owner is a digest that tells two grants of one epoch apart. */
const STORED = new RegExp(`^(${UUID}):(\\d{16}):[0-9a-f]{32}$`);

/** A certificate that `verifier.verify` has accepted for a scope. */
export interface Certificate {
  readonly scope: string;
  /** It is undefined in a revoke's certificate, which is valid only for barriers. */
  readonly holder: string | undefined;
  readonly incarnation: string;
  readonly epoch: number;
}

export interface AdmitOptions {
  /** Whether the call only raises the fence. A revoke's certificate is then accepted too. Default: false. */
  barrier?: boolean | undefined;
}

/** A certificate's claim `fence`, and its holder. */
export interface Fence {
  scope: string;
  incarnation: string;
  epoch: number;
  group: number;
  term: number;
  leader: number;
  index: number;
  offset: number;
  holder?: string;
  grant?: string;
}

/** The stored text of each certificate. An object that is not in this map has not been verified. */
const fenceTexts = new WeakMap<Certificate, string>();

/** Makes the certificate for a verified token's fence. `scope` is the resource's own. */
export function certificateFor(scope: string, fence: Fence): Certificate {
  if (fence.scope !== scope) {
    throw uncertified(
      `the certificate is for scope ${JSON.stringify(fence.scope)}, the resource is ${JSON.stringify(scope)}; ` +
        "present the certificate of the resource's own scope",
    );
  }
  const { holder, incarnation, epoch, group, term, leader, index, offset, grant } = fence;
  const owner = hash('sha256', `${group} ${term} ${leader} ${index} ${offset}\n${grant ?? ''}\n${holder ?? ''}`);
  const certificate = Object.freeze({ scope, holder, incarnation, epoch });
  fenceTexts.set(certificate, `${incarnation}:${String(epoch).padStart(16, '0')}:${owner.slice(0, 32)}`);
  return certificate;
}

/**
 * Applies the fencing rule, and returns the fence to store: 86 ASCII characters. Read `storedFence`, and store the
 * result, in the same atomic step as the write. Before the scope's first write, `storedFence` is null, undefined or
 * empty.
 *
 * Throws `Refused` if the write must not happen, and `FenceDamaged` if `storedFence` is damaged.
 */
export function admit(
  certificate: Certificate,
  storedFence: string | Uint8Array | null | undefined,
  options: AdmitOptions = {},
): string {
  checkOptions('admit()', options, ['barrier']);
  const { barrier = false } = options;
  if (typeof barrier !== 'boolean') throw new UsageError(`barrier must be true or false, not ${kindOf(barrier)}`);
  const presented = fenceTexts.get(certificate);
  if (presented === undefined) {
    throw new UsageError('admit() takes only a verified certificate; pass the result of `await verifier.verify()`');
  }
  // A call that leaves the fence out would admit every late write.
  if (arguments.length < 2) throw new UsageError("admit() needs the scope's stored fence, or null if it has none");
  const stored = textOf(storedFence);
  if (stored !== '' && stored !== presented) checkAbove(certificate, stored);
  if (certificate.holder === undefined && !barrier) {
    const cause = 'the certificate has no holder and is valid only for barriers';
    throw uncertified(`${cause}; a write needs the certificate of a grant`);
  }
  return presented;
}

function textOf(stored: unknown): string {
  if (stored === undefined || stored === null) return '';
  if (typeof stored === 'string') return stored;
  if (ArrayBuffer.isView(stored)) return new TextDecoder('utf-8', { ignoreBOM: true }).decode(stored as Uint8Array);
  const step = 'await the read, and pass the text that admit() returned, not its row';
  throw new UsageError(`the stored fence must be a string, bytes or null, not ${kindOf(stored)}; ${step}`);
}

function checkAbove({ incarnation, epoch }: Certificate, stored: string): void {
  const [, fenceIncarnation = '', digits] = STORED.exec(stored) ?? [];
  const fenceEpoch = Number(digits);
  if (!Number.isSafeInteger(fenceEpoch) || fenceEpoch === 0) {
    throw new FenceDamaged(
      `the stored fence is damaged: it has ${stored.length} characters, and begins with ${quoted(stored)}; ` +
        'store the 86 characters that admit() returns unchanged, and check that their column is wide enough',
    );
  }
  if (incarnation > fenceIncarnation) return;
  if (incarnation < fenceIncarnation) {
    const cause = `incarnation ${incarnation} is below the fence's ${fenceIncarnation}`;
    const step = 'stop and save your work; the cluster was restored since';
    throw refusal(IncarnationVoid, 'INCARNATION_VOID', `${cause}; ${step}`);
  }
  if (epoch < fenceEpoch) {
    const cause = `epoch ${epoch} is below the fence at ${fenceEpoch}`;
    throw refusal(Superseded, 'EPOCH_SUPERSEDED', `${cause}; stop and save your work; do not retry`);
  }
  if (epoch === fenceEpoch) {
    const step = 'stop and call an operator: disks or machines were rolled back';
    throw refusal(EpochForked, 'EPOCH_FORKED', `epoch ${epoch} was admitted here for another grant; ${step}`);
  }
}

export function refusal(Kind: typeof Refused, reason: string, message: string): Refused {
  return new Kind(`${reason}: ${message}`, { reason });
}

export function uncertified(message: string): Refused {
  return refusal(CertificateInvalid, 'CERTIFICATE_INVALID', message);
}

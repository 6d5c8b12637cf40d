// Warns of replays that may have suppressed an action of the job. SDKs hide the gateway's replay marks from users.

import type { Lease } from '../lease.js';
import { warn } from '../warn.js';

const SEND_AGAIN = 'to send it again, give it another intent id, or run `epoch-gateway reopen`';

export function warnOfGuess(lease: Lease | undefined, call: string): void {
  const cause =
    "the gateway guessed that it repeats an earlier call, and replayed that call's answer; if it is a new action, " +
    'name it with an intent of your own (Idempotency-Key, or epochd/intent for a tool), on a route without {digest}';
  warnOfReplay(lease, call, cause);
}

export function warnOfFailure(lease: Lease | undefined, call: string, detail?: unknown): void {
  const wayOut = typeof detail === 'string' ? detail : SEND_AGAIN;
  warnOfReplay(lease, call, `the gateway replayed an earlier call's error; ${wayOut}`);
}

/**
 * Warns that a call was replayed. `call` must not contain a URL's path or query, or a tool's arguments, because
 * those can hold secrets.
 */
function warnOfReplay(lease: Lease | undefined, call: string, cause: string): void {
  const scope = lease ? ` in ${JSON.stringify(lease.scope)}` : '';
  warn(`${call}${scope} was not sent: ${cause}`.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, ' '));
}

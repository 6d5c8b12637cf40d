// Writes with only a certificate, bypassing the package. The package holds a write back once it knows of the
// loss, and a replayed intent writes nothing. Either behaviour would hide a guard that admits a late write.

import pg from 'pg';

/** A guard's answer. `reason` is `ADMITTED`, or the reason for the refusal. */
export interface Answer {
  reason: string;
  message: string;
}

export const ADMITTED: Answer = { reason: 'ADMITTED', message: '' };

/** Runs `statement`, which must call the guard's `admit`, and returns the guard's answer. */
export async function writeToPostgres(pool: pg.Pool, statement: string, values: unknown[]): Promise<Answer> {
  try {
    await pool.query(statement, values);
    return ADMITTED;
  } catch (error) {
    if (!(error instanceof pg.DatabaseError && error.code?.startsWith('ZE'))) throw error;
    const detail = JSON.parse(error.detail ?? '') as Answer & { next_step: string };
    return { reason: detail.reason, message: `${detail.message}; ${detail.next_step}` };
  }
}

export async function writeToGateway(url: string, certificate: string, headers = {}): Promise<Answer> {
  const response = await fetch(url, { method: 'POST', headers: { ...headers, 'Epoch-Certificate': certificate } });
  const message = await response.text();
  return response.ok ? ADMITTED : { reason: response.headers.get('epoch-reason') ?? String(response.status), message };
}

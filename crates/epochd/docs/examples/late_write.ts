// A resource with its own fence in SQLite, which refuses the late write of a replaced worker.
// It needs a running cluster, EPOCH_PIN, and EPOCHCTL_ENDPOINTS unless the cluster is `epochd dev`.

import { DatabaseSync } from 'node:sqlite';
import { admit, connect, Refused, Verifier } from 'epochd';

const db = new DatabaseSync(':memory:');
db.exec('CREATE TABLE report (id TEXT PRIMARY KEY, fence TEXT NOT NULL, body TEXT)');

type Row = Record<'fence' | 'body', string>;

const verifier = new Verifier(); // reads EPOCH_PIN and EPOCHCTL_ENDPOINTS

/** Raises the fence, so that the previous holder cannot change what this returns. */
async function read(token: string | undefined, id: string) {
  const certificate = await verifier.verify(token, `reports/${id}`); // throws Refused
  return transaction(() => {
    const row = db.prepare('SELECT fence, body FROM report WHERE id = ?').get(id) as Row | undefined;
    const fence = admit(certificate, row?.fence, { barrier: true });
    const body = row?.body ?? '';
    db.prepare('REPLACE INTO report VALUES (?, ?, ?)').run(id, fence, body);
    return body;
  });
}

async function write(token: string | undefined, id: string, body: string) {
  const certificate = await verifier.verify(token, `reports/${id}`); // throws Refused
  transaction(() => {
    const row = db.prepare('SELECT fence FROM report WHERE id = ?').get(id) as Row | undefined;
    const fence = admit(certificate, row?.fence); // throws Refused
    db.prepare('REPLACE INTO report VALUES (?, ?, ?)').run(id, fence, body);
  });
}

function transaction<T>(work: () => T): T {
  db.exec('BEGIN IMMEDIATE'); // locks the fence before it is read
  try {
    const result = work();
    db.exec('COMMIT');
    return result;
  } finally {
    if (db.isTransaction) db.exec('ROLLBACK');
  }
}

await using workerA = connect({ holder: 'worker-a' });
const lateToken = await workerA.withGrant('reports/weekly', async (a) => {
  await write(a.certificate, 'weekly', 'by worker-a');
  return a.certificate;
});
await using workerB = connect({ holder: 'worker-b' });
await workerB.withGrant('reports/weekly', async (b) => {
  const body = await read(b.certificate, 'weekly');
  try {
    await write(lateToken, 'weekly', 'late');
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    console.log("worker-a's late write is refused:", error.http.status, error.reason);
  }
  await write(b.certificate, 'weekly', `${body} and worker-b`);
});
console.log('the report is', db.prepare('SELECT body FROM report').get()?.body);

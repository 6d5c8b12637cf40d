// A resource with its own fence in SQLite, which refuses the late write of a replaced worker.
// It needs a running cluster, EPOCH_PIN, and EPOCHCTL_ENDPOINTS unless the cluster is `epochd dev`.

import { DatabaseSync } from 'node:sqlite';
import { admit, connect, Refused, Verifier } from 'epochd';

const db = new DatabaseSync(':memory:');
db.exec('CREATE TABLE report (id TEXT PRIMARY KEY, fence TEXT NOT NULL, body TEXT)');

const verifier = new Verifier(); // reads EPOCH_PIN and EPOCHCTL_ENDPOINTS

async function write(token: string | undefined, id: string, body: string) {
  const certificate = await verifier.verify(token, `reports/${id}`); // throws Refused
  transaction(() => {
    const row = db.prepare('SELECT fence FROM report WHERE id = ?').get(id) as { fence: string } | undefined;
    const fence = admit(certificate, row?.fence); // throws Refused
    db.prepare('REPLACE INTO report VALUES (?, ?, ?)').run(id, fence, body);
  });
}

function transaction(work: () => void) {
  db.exec('BEGIN IMMEDIATE'); // locks the fence before it is read
  try {
    work();
    db.exec('COMMIT');
  } finally {
    if (db.isTransaction) db.exec('ROLLBACK');
  }
}

const tokens = new Map<string, string>();
for (const holder of ['worker-a', 'worker-b']) {
  await using client = connect({ holder });
  await client.withGrant('reports/weekly', async (g) => {
    tokens.set(holder, g.certificate);
    await write(g.certificate, 'weekly', `by ${holder}`);
  });
}
try {
  await write(tokens.get('worker-a'), 'weekly', 'late');
} catch (error) {
  if (!(error instanceof Refused)) throw error;
  console.log("worker-a's late write is refused:", error.http.status, error.reason);
}
console.log('the report is', db.prepare('SELECT body FROM report').get()?.body);

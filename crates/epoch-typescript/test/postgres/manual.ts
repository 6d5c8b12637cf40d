// The manual's PostgreSQL examples. They also show that each driver's `tx` has its own type.

import { eq } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { pgTable, text } from 'drizzle-orm/pg-core';
import { kyselyDialect } from 'epochd';
import { Kysely, PostgresDialect } from 'kysely';
import postgres from 'postgres';

import { connect } from 'epochd';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const client = connect({ barriers: [pool] });

await client.withGrant('reports/note', { wait: '30s' }, async (g) => {
  const body = `written at epoch ${g.epoch}`; // the slow work goes here
  await g.transaction(pool, async (tx) => {
    const { rowCount } = await tx.query('UPDATE report SET body = $2 WHERE id = $1', ['note', body]);
    if (rowCount === 0) await tx.query('INSERT INTO report VALUES ($1, $2)', ['note', body]);
  });
});

const sql = postgres(process.env.DATABASE_URL ?? '');
const dialect = kyselyDialect(pool, (pool) => new PostgresDialect({ pool }));
const kysely = new Kysely<{ report: { id: string; body: string } }>({ dialect });
const db = drizzle(pool);
const report = pgTable('report', { id: text(), body: text() });
const id = 'note';

await client.withGrant(`reports/${id}`, { wait: '30s' }, async (g) => {
  await g.transaction(sql, (tx) => tx`UPDATE report SET body = 'by postgres.js' WHERE id = ${id}`);
  await g.transaction(kysely, (tx) =>
    tx.updateTable('report').set({ body: 'by Kysely' }).where('id', '=', id).execute(),
  );
  await g.transaction(db, (tx) => tx.update(report).set({ body: 'by Drizzle' }).where(eq(report.id, id)));

  await db.transaction(async (tx) => {
    await g.admit(tx); // before any read
    await tx.update(report).set({ body: 'by Drizzle' }).where(eq(report.id, id));
  });

  for (const name of ['Ada', 'Ada']) {
    const outcome = await g.transaction(pool, { intent: 'sign', payload: name }, async (tx, admission) => {
      if (admission.replayed) return new TextDecoder().decode(admission.outcome);
      await tx.query('UPDATE report SET body = body || $2 WHERE id = $1', [id, `, signed by ${name}`]);
      await g.finish(tx, 'sign', 'signed');
      return 'signed';
    });
    console.log(outcome);
  }

  const append = 'UPDATE report SET body = body || $2 WHERE id = $1';
  const { replayed, rowCount } = await g.execute(pool, append, [id, '.'], { intent: 'full-stop' });
  console.log(replayed, rowCount);
});

await Promise.all([client.close(), pool.end(), sql.end()]);

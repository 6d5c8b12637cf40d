// This test has a file to itself, so that its `admit` is the first call of the guard in the process.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDisconnect } from '../../src/postgres/index.js';
import { client, opened, server, subject, TERMINATE } from './stage.js';

test('bare-kysely/pg: a disconnect just before the first admit does not end the process', async (t) => {
  const db = await opened(t, 'bare-kysely/pg');
  await using g = await client.grant(subject().scope);
  const failed = db.begin(async (tx) => {
    server.runBlocking(TERMINATE);
    await g.admit(tx);
  });
  await assert.rejects(failed, isDisconnect);
  await g.advance(db.root);
});

// Runs LangGraph's own validation suite in Vitest. The tables are protected, and the database role has no other
// rights.

import { deltaChannelHistoryTests, validate } from '@langchain/langgraph-checkpoint-validation';
import { connect, type Grant } from 'epochd';
import { FencedSaver } from 'epochd/langgraph';
import pg from 'pg';

const client = connect({ ttl: '2m' });
const owner = new pg.Pool({ connectionString: process.env.OWNER_URL });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const grants = new Map<string, Promise<Grant>>();
let schemas = 0;

function grantFor(scope: string) {
  if (!grants.has(scope)) grants.set(scope, client.grant(scope));
  return grants.get(scope);
}

const initializer = {
  checkpointerName: 'epochd/langgraph',
  async createCheckpointer() {
    const options = { schema: `validation_${schemas++}`, scope: 'validation/{thread_id}' };
    const saver = new FencedSaver(owner, undefined, options);
    await saver.setup();
    await saver.protect();
    await owner.query(`GRANT USAGE ON SCHEMA ${options.schema} TO app;
      GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ${options.schema} TO app`);
    return new FencedSaver(pool, undefined, { ...options, grantFor });
  },
  async afterAll() {
    await Promise.all([client.close(), owner.end(), pool.end()]);
  },
};

validate(initializer);
deltaChannelHistoryTests(initializer);

// Fenced reports in MongoDB, behind Express: `node fence_mongodb.ts`.
// It needs EPOCH_PIN, EPOCHCTL_ENDPOINTS, PORT, and MONGODB_URL with the database's name.

import { admit, Refused, Verifier } from 'epochd';
import express, { type NextFunction, type Request, type Response } from 'express';
import { type ClientSession, MongoClient } from 'mongodb';

// With a weaker write concern, a crash or a failover could lose a fence.
const DURABLE = { writeConcern: { w: 'majority', journal: true } } as const;

const verifier = new Verifier();
const client = await MongoClient.connect(process.env.MONGODB_URL ?? 'mongodb://127.0.0.1/test');
// Give these collections no collation: without one, MongoDB compares ids byte by byte.
const fences = client.db().collection<{ _id: string; fence?: string; writes: number }>('fence');
const reports = client.db().collection<{ _id: string; body: string }>('report');

const hello = await client.db().command({ hello: 1 });
if (!hello.setName && hello.msg !== 'isdbgrid') {
  throw new Error('this MongoDB is standalone, and has no transactions: start it with --replSet');
}

type Write = (session: ClientSession) => Promise<unknown>;

/** Runs `write` in one transaction with the scope's fence, or throws `Refused`. Without `write`, it is a barrier. */
async function fenced(token: string | undefined, scope: string, write?: Write) {
  const certificate = await verifier.verify(token, scope);
  await using session = client.startSession();
  // After a write conflict, the driver runs this function again, so it must have no other effects.
  await session.withTransaction(async () => {
    // Only a change locks a document. A read does not, and neither does setting the same fence again.
    const stored = await fences.findOneAndUpdate({ _id: scope }, { $inc: { writes: 1 } }, { session, upsert: true });
    const fence = admit(certificate, stored?.fence, { barrier: !write });
    await fences.updateOne({ _id: scope }, { $set: { fence } }, { session });
    await write?.(session);
  }, DURABLE);
}

const app = express();

app.put('/reports/:id', express.text({ type: () => true }), async (req, res) => {
  const { id } = req.params;
  const body = String(req.body ?? '');
  await fenced(req.get('Epoch-Certificate'), `reports/${id}`, (session) =>
    reports.replaceOne({ _id: id }, { body }, { session, upsert: true }),
  );
  res.sendStatus(204);
});

app.post('/reports/:id/.epoch/barrier', async (req, res) => {
  const scope = `reports/${req.params.id}`;
  await fenced(req.get('Epoch-Certificate'), scope);
  res.json({ scope });
});

app.get('/reports/:id', async (req, res) => {
  // A worker's read raises the fence, so that the previous holder cannot change what it returns.
  const token = req.get('Epoch-Certificate');
  if (token) await fenced(token, `reports/${req.params.id}`);
  // With a weaker read concern, a replaced primary could answer with data from before the barrier.
  const report = await reports.findOne({ _id: req.params.id }, { readConcern: 'linearizable', maxTimeMS: 10_000 });
  if (report) res.type('text').send(report.body);
  else res.sendStatus(404);
});

app.use((error: unknown, _req: Request, res: Response, next: NextFunction) => {
  if (error instanceof Refused) res.status(error.http.status).set(error.http.headers).json(error.http.problem);
  else next(error);
});

app.listen(Number(process.env.PORT ?? 8025), '127.0.0.1');

// What `import ... from 'epochd'` gives to code that webpack bundles for a runtime without Node's modules, as Temporal
// does with workflows. `exports` in package.json selects this file. Without it, the bundle would fail with a page of
// errors about `node:` imports, and no hint at `withWorkflowGrant`.

import { UsageError } from '../errors.js';

export * from '../errors.js';
export { scope } from '../scope.js';

function refusing(call: string): () => never {
  return () => {
    throw new UsageError(
      `${call} does not work in a Temporal workflow's code, or in a browser; in a workflow, use ` +
        'withWorkflowGrant() from epochd/workflow, and call currentGrant() in its activities',
    );
  };
}

/** Creating a client succeeds, because an error at a module's top level would stop every workflow of the bundle. */
export class Client {
  readonly grant = refusing('client.grant()');
  readonly withGrant = refusing('client.withGrant()');
  readonly grantAny = refusing('client.grantAny()');
  readonly withAnyGrant = refusing('client.withAnyGrant()');
  readonly grantAll = refusing('client.grantAll()');
  readonly withAllGrants = refusing('client.withAllGrants()');
  readonly resume = refusing('client.resume()');
  readonly withResumed = refusing('client.withResumed()');
  readonly release = refusing('client.release()');
  readonly get = refusing('client.get()');
  readonly list = refusing('client.list()');
  readonly watch = refusing('client.watch()');
  readonly follow = refusing('client.follow()');
  readonly getRecord = refusing('client.getRecord()');
  readonly listRecords = refusing('client.listRecords()');
  readonly close = refusing('client.close()');
}

export class Verifier {
  readonly verify = refusing('verifier.verify()');
  readonly close = refusing('verifier.close()');
}

export const admit = refusing('admit()');
export const connect = (): Client => new Client();
export const currentAttempt = refusing('currentAttempt()');
export const currentGrant = refusing('currentGrant()');
export const kyselyDialect = refusing('kyselyDialect()');
export const withAttempt = refusing('withAttempt()');

// Starts a private cluster for a test, and lets the test cause faults in it.

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { EpochError, Unavailable, UsageError } from '../errors.js';
import type { Hold } from '../hold.js';
import { testHooks } from '../test-hooks.js';
import { checkOptions, checkScope, type Duration, durationMs, texts, whole } from '../values.js';
import { GuardedDatabase } from './database.js';
import { createLedger, DevProcess, find, runJson } from './programs.js';
import { addRedirect, applyRedirect, removeRedirect } from './redirect.js';
import { until } from './waiting.js';

const FIRST_LEDGER = 'ledger.db';

export interface ClusterOptions {
  /** The number of nodes, from 1 to 9. Default: 1. */
  nodes?: number;
  /**
   * Whether every client and verifier of this process uses the test cluster, whatever endpoints, credentials and pin
   * it was given. Child processes then inherit the cluster's `env` in place of the developer's variables. Default:
   * true.
   */
  redirect?: boolean;
}

export interface FaultOptions {
  /** If true, the holder continues as if it still held the scope, until a guard or a gateway refuses its write. */
  unaware?: boolean;
}

export interface GuardOptions {
  /** The roles that may admit writes, in addition to the role in the URL. */
  writers?: string | string[];
  /** The guard's schema. Default: `epoch_guard`. */
  schema?: string;
  /** The guard's current pin, to allow replacing it even though it does not belong to a test cluster. */
  replacePin?: string;
}

/** Starts a cluster on free ports, in a temporary folder. Use `await using`, or call `stop`. */
export async function startCluster(options: ClusterOptions = {}): Promise<TestCluster> {
  checkOptions('startCluster()', options, ['nodes', 'redirect']);
  const epochctl = find('epochctl');
  const dev = new DevProcess(whole('nodes', options.nodes ?? 1, 1, 9));
  try {
    const ready = await dev.read();
    await createLedger(join(String(ready.data_dir), FIRST_LEDGER));
    return new TestCluster(dev, ready, epochctl, options.redirect ?? true);
  } catch (error) {
    await dev.stop();
    throw error;
  }
}

export class TestCluster {
  /** The nodes' client addresses, each as `host:port`. */
  readonly endpoints: string[];
  /** The pin with which a guard or a gateway trusts this cluster. */
  readonly pin: string;
  /** The variables that point a client, `epochctl` or `epoch-gateway` at this cluster. */
  readonly env: Record<string, string>;
  readonly #dev: DevProcess;
  readonly #epochctl: string;
  readonly #folder: string;
  readonly #redirects: boolean;
  readonly #databases = new Map<string, GuardedDatabase>();
  #resets = 0;
  #stopped: Promise<void> | undefined;

  constructor(dev: DevProcess, ready: Record<string, unknown>, epochctl: string, redirects: boolean) {
    this.#dev = dev;
    this.#epochctl = epochctl;
    this.#folder = String(ready.data_dir);
    this.#redirects = redirects;
    this.endpoints = texts('endpoints', ready.endpoints);
    this.pin = String(ready.pin);
    this.env = {
      EPOCHCTL_ENDPOINTS: this.endpoints.join(),
      EPOCH_PIN: this.pin,
      EPOCH_LEDGER: join(this.#folder, FIRST_LEDGER),
    };
    if (redirects) addRedirect(this);
  }

  /**
   * Ends the holder's session as if its TTL had run out, so the grant's `lockDelay` applies. When the promise
   * resolves, a holder in this process knows of its loss, unless `unaware` is set.
   */
  expire(scope: string, options: FaultOptions = {}): Promise<void> {
    return this.#endGrant(scope, options, (epoch) => this.#dev.ask({ expire: { scope, epoch } }));
  }

  /** Revokes the scope's grant, as an operator would. The holder learns of the loss as it does after `expire`. */
  revoke(scope: string, options: FaultOptions = {}): Promise<void> {
    return this.#endGrant(scope, options, (epoch) => this.epochctl('revoke', `--epoch=${epoch}`, '--', scope));
  }

  /** Waits for a worker in the background to take the scope. */
  async waitUntilHeld(scope: string, options: { timeout?: Duration } = {}): Promise<void> {
    checkOptions('waitUntilHeld()', options, ['timeout']);
    const timeoutMs = durationMs('timeout', options.timeout ?? '30s');
    if (await until(async () => (await this.#epochOf(scope)) > 0, timeoutMs)) return;
    throw new EpochError(`nobody has taken ${JSON.stringify(scope)}; check that the worker runs`);
  }

  /**
   * Installs the guard in a PostgreSQL database, and makes it trust this cluster. If an earlier test run
   * pinned the guard, the pin is replaced, and the guard forgets that run's writes. Any other pin causes a
   * `UsageError`.
   */
  async installGuard(url: string, options: GuardOptions = {}): Promise<void> {
    this.#requireRunning();
    checkOptions('installGuard()', options, ['writers', 'schema', 'replacePin']);
    const { writers = [], schema = 'epoch_guard', replacePin } = options;
    const database = new GuardedDatabase(url, schema, { pin: this.pin, pid: this.#dev.pid, folder: this.#folder });
    const install = ['guard', 'install', `--schema=${schema}`, `--pin=${this.pin}`];
    install.push(...texts('writers', writers).map((role) => `--writer=${role}`));
    const variables = { ...this.env, EPOCHCTL_DATABASE: database.url };
    await database.claim(replacePin, (flags) => runJson(this.#epochctl, [...install, ...flags], variables));
    this.#databases.set(`${schema} ${database.url}`, database);
  }

  /** Runs `epochctl` on this cluster, and returns its output, parsed if it is JSON. */
  async epochctl(...args: string[]): Promise<unknown> {
    this.#requireRunning();
    return runJson(this.#epochctl, args, this.env);
  }

  /**
   * Ends all grants, waits and lock delays, and erases all records and attempts. The guards of `installGuard`
   * forget their fences, intents and refusals. Gateways that start from now on get a new ledger.
   */
  async reset(): Promise<void> {
    this.#requireRunning();
    await this.#endHolds('when the test cluster was reset');
    if ((await this.#dev.ask({ reset: {} })).was_used) {
      for (const [key, database] of this.#databases) if (!(await database.reset())) this.#databases.delete(key);
    }
    this.env.EPOCH_LEDGER = join(this.#folder, `ledger-${++this.#resets}.db`);
    await createLedger(this.env.EPOCH_LEDGER);
    if (this.#redirects) applyRedirect();
  }

  /** Stops the cluster, removes its folder, and restores the variables. */
  stop(): Promise<void> {
    return (this.#stopped ??= this.#stop());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #stop(): Promise<void> {
    await this.#endHolds('when the test cluster stopped');
    await this.#dev.stop();
    if (this.#redirects) removeRedirect(this);
    // `epochd dev` removes the folder itself, unless it was killed.
    rmSync(this.#folder, { recursive: true, force: true });
  }

  #requireRunning(): void {
    if (this.#stopped) throw new UsageError('this test cluster has stopped; start another');
  }

  #holds(): Hold[] {
    const isOurs = (origin: string) => this.endpoints.includes(new URL(origin).host);
    return ([...testHooks.leases] as Hold[]).filter(({ session }) => session.cluster.pool.route.origins.some(isOurs));
  }

  async #endHolds(when: string): Promise<void> {
    await Promise.all(this.#holds().map((hold) => hold.end(when)));
  }

  /**
   * Returns the scope's current epoch, or 0 if it is free. It first waits until this process has received the
   * answers to its acquires of the scope.
   */
  async #epochOf(scope: string): Promise<number> {
    let state: { held?: boolean; epoch?: number; waiting?: number } = {};
    await until(async () => {
      const wants = ({ session: { request } }: Hold) => request.anyOf?.scopes ?? request.allOf ?? [request.scope];
      const pending = () => this.#holds().filter((it) => it.epoch === 0 && wants(it).includes(scope)).length;
      const before = pending();
      state = (await this.epochctl('get', '--', checkScope(scope))) as typeof state;
      return Math.max(before, pending()) <= (state.waiting ?? 0);
    });
    return state.held ? Number(state.epoch) : 0;
  }

  async #endGrant(scope: string, options: FaultOptions, end: (epoch: number) => Promise<unknown>): Promise<void> {
    checkOptions('expire() or revoke()', options, ['unaware']);
    const epoch = await this.#epochOf(scope);
    const name = JSON.stringify(scope);
    if (epoch === 0) {
      throw new UsageError(`nobody holds ${name}; await this within the worker's block, or after waitUntilHeld()`);
    }
    const hold = this.#holds().find((it) => it.scope === scope && it.epoch === epoch);
    if (hold) {
      hold.isUnaware = Boolean(options.unaware);
    } else if (options.unaware) {
      throw new UsageError(
        `the holder of ${name} is in another process, so it cannot be kept unaware; pause it with SIGSTOP instead`,
      );
    }
    await end(epoch);
    if (hold && !hold.isUnaware && !(await until(() => hold.signal.aborted))) {
      throw new Unavailable(`the holder of ${name} got no notice of its loss`);
    }
  }
}

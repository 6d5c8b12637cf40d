// Controls the worker processes: the test ends their hangs, and pauses them.

import assert from 'node:assert/strict';
import { type ChildProcess, fork } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { until } from '../../support/cluster.js';
import type { Site } from '../site.js';
import { type Attempt, keyOf, type Report, type WorkerSettings } from './messages.js';
import { draw, type Fault, faultOf } from './plan.js';

const PROCESSES = 4;
/** The length of the first pause, which outlasts BullMQ's lock. Later pauses last a random fraction of this. */
const PAUSE_MS_MAX = 9000;

interface Running extends Attempt {
  child: ChildProcess;
  hang?: Fault;
}

export class Workers {
  /** The workers' reports for each job, in the order of arrival. */
  readonly reports = new Map<number, Report[]>();
  /** For each pause, the number of attempts without a planned fault whose job was redelivered during the pause. */
  readonly pauses: number[] = [];
  readonly #running = new Map<string, Running>();
  readonly #children: ChildProcess[] = [];
  readonly #seed: string;

  constructor(site: Site, settings: WorkerSettings, onReport: (report: Report) => void) {
    this.#seed = settings.seed;
    for (let count = 0; count < PROCESSES; count++) {
      const options = { env: site.nodes.env, execArgv: [] };
      const child = site.killAtEnd(fork(new URL('worker.js', import.meta.url), [JSON.stringify(settings)], options));
      child.on('message', (report: Report) => {
        onReport(report);
        this.#receive(child, report);
      });
      this.#children.push(child);
    }
  }

  get areIdle(): boolean {
    return this.#running.size === 0;
  }

  /** Describes the errors that attempts have thrown, and the last step of each attempt that is still running. */
  describe(): string {
    const errors: Record<string, number> = {};
    const steps: Record<string, string> = {};
    for (const report of [...this.reports.values()].flat()) {
      if (report.step === 'threw') errors[report.error] = (errors[report.error] ?? 0) + 1;
      if (this.#running.has(keyOf(report))) steps[keyOf(report)] = report.step;
    }
    return `thrown: ${JSON.stringify(errors)}; still running: ${JSON.stringify(steps)}`;
  }

  requireAlive(): void {
    for (const child of this.#children) assert.equal(child.exitCode ?? child.signalCode, null, 'a worker has ended');
  }

  /** Pauses a busy worker, at whatever step its attempts have reached. */
  async pauseOne(): Promise<void> {
    const choose = (what: string) => draw(this.#seed, what, this.pauses.length);
    const busy = this.#children.filter((child) => this.#bystanders(child).length > 0);
    const child = busy[Math.floor(choose('worker') * busy.length)];
    if (!child) return;
    child.kill('SIGSTOP');
    await until(() => readFileSync(`/proc/${String(child.pid)}/stat`, 'utf8').includes(') T '));
    await sleep(PAUSE_MS_MAX * (this.pauses.length === 0 ? 1 : choose('length')));
    this.pauses.push(this.#bystanders(child).filter((paused) => this.#hasHigher(paused, 'started')).length);
    child.kill('SIGCONT');
  }

  #bystanders(of: ChildProcess): Running[] {
    const all = [...this.#running.values()];
    return all.filter(({ child, job, attempt }) => child === of && !faultOf(this.#seed, job, attempt));
  }

  #receive(child: ChildProcess, report: Report): void {
    const { job, attempt } = report;
    this.reports.set(job, [...(this.reports.get(job) ?? []), report]);
    if (report.step === 'started') this.#running.set(keyOf(report), { job, attempt, child });
    if (report.step === 'ended') this.#running.delete(keyOf(report));
    if (report.step === 'fault' && report.fault.kind === 'hang') {
      this.#running.set(keyOf(report), { job, attempt, child, hang: report.fault });
    }
    for (const running of this.#running.values()) {
      if (running.job !== job || !running.hang) continue;
      // Also end the hang if a higher attempt has ended. Under a planted bug, that attempt may end without a
      // grant, and never reach the awaited step.
      if (!this.#hasHigher(running, running.hang.waking) && !this.#hasHigher(running, 'ended')) continue;
      running.hang = undefined;
      running.child.send({ job, attempt: running.attempt });
    }
  }

  #hasHigher({ job, attempt }: Attempt, step: Report['step']): boolean {
    return this.reports.get(job)?.some((other) => other.attempt > attempt && other.step === step) ?? false;
  }
}

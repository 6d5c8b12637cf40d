// Checks a run's evidence. It does not use the package, and orders attempts by BullMQ's numbers, never by epochs.

import { keyOf, type Report, type Resource, RESOURCES } from './messages.js';
import { KINDS, POINTS } from './plan.js';

export interface Entry {
  job: number;
  attempt: number;
  kind: 'barrier' | 'effect' | 'note';
}

export interface Evidence {
  count: number;
  /** For each job, as Valkey recorded it: the attempt that completed the job, and how many attempts were started. */
  completions: Map<number, { by: number; of: number }>;
  /** The writes and barriers that took effect at each resource, in that resource's order. */
  journals: Record<Resource, Entry[]>;
  reports: Report[];
  pauses: number[];
}

/** Returns each violated guarantee, with the cases that violate it. */
export function violations(evidence: Evidence): Record<string, string[]> {
  const found: Record<string, string[]> = {
    'the last attempt completes each job': wrongCompletions(evidence),
    'a retry gets the scope at once': evidence.reports
      .filter((report) => report.step === 'threw' && report.error === 'ScopeHeld')
      .map(({ job, attempt }) => `job ${job}: attempt ${attempt} got ScopeHeld`),
  };
  for (const resource of RESOURCES) {
    const journal = evidence.journals[resource];
    found[`one effect at ${resource}`] = wrongEffects(journal, evidence.count);
    found[`no late write at ${resource}`] = lateWrites(journal);
    found[`a full journal at ${resource}`] = gaps(journal, evidence);
  }
  return Object.fromEntries(Object.entries(found).filter(([, cases]) => cases.length > 0));
}

function wrongCompletions({ count, completions }: Evidence): string[] {
  return Array.from({ length: count }).flatMap((_, job) => {
    const completion = completions.get(job);
    if (!completion) return `job ${job} has failed`;
    return completion.by === completion.of ? [] : `job ${job}: completed by ${completion.by} of ${completion.of}`;
  });
}

function wrongEffects(journal: Entry[], count: number): string[] {
  const writers = Array.from({ length: count }, (): number[] => []);
  for (const { job, attempt, kind } of journal) if (kind === 'effect') writers[job]?.push(attempt);
  return writers.flatMap((attempts, job) =>
    attempts.length === 1 ? [] : `job ${job}: by attempts [${attempts.join()}]`,
  );
}

/** Finds writes that took effect after a higher attempt's barrier or write. Both of those raise the fence. */
function lateWrites(journal: Entry[]): string[] {
  const highest = new Map<number, number>();
  return journal.flatMap(({ job, attempt, kind }) => {
    const fence = highest.get(job) ?? 0;
    highest.set(job, Math.max(fence, attempt));
    if (kind === 'barrier' || attempt >= fence) return [];
    return `job ${job}: the ${kind} of attempt ${attempt} came after the barrier of ${fence}`;
  });
}

/** Finds completed jobs that lack a barrier or a note in the journal. Such a journal could not show a late write. */
function gaps(journal: Entry[], { completions }: Evidence): string[] {
  const present = new Set(journal.map((entry) => `${entry.kind} ${keyOf(entry)}`));
  return [...completions].flatMap(([job, { by }]) =>
    ['barrier', 'note']
      .filter((kind) => !present.has(`${kind} ${keyOf({ job, attempt: by })}`))
      .map((kind) => `job ${job}: no ${kind} of attempt ${by}`),
  );
}

/** Counts how often each fault and each defence occurred. If a count is 0, the run has not tested that case. */
export function coverage({ reports, completions, pauses }: Evidence): Record<string, number> {
  const count = (matches: (report: Report) => boolean) => reports.filter(matches).length;
  // Count a fault only if Valkey's record shows that the job was delivered again afterwards.
  const faults = reports.flatMap((report) =>
    report.step === 'fault' && report.attempt < (completions.get(report.job)?.of ?? 0) ? report.fault : [],
  );
  const counts: Record<string, number> = { deliveries: count(({ step }) => step === 'started') };
  for (const kind of KINDS) {
    for (const point of POINTS) {
      counts[`${kind} ${point}`] = faults.filter((fault) => fault.kind === kind && fault.point === point).length;
    }
  }
  counts['pauses by SIGSTOP'] = pauses.length;
  counts['redeliveries during a pause'] = pauses.reduce((sum, attempts) => sum + attempts, 0);
  for (const hadGrant of [false, true]) {
    counts[`AttemptReplaced ${hadGrant ? 'in' : 'before'} the block`] = count(
      (report) => report.step === 'threw' && report.error === 'AttemptReplaced' && report.hadGrant === hadGrant,
    );
  }
  for (const resource of RESOURCES) {
    const countAt = (step: 'replayed' | 'refused') =>
      count((report) => report.step === step && report.resource === resource);
    counts[`effects replayed at ${resource}`] = countAt('replayed');
    counts[`late notes refused at ${resource}`] = countAt('refused');
  }
  return counts;
}

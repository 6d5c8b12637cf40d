// Asks one node for its chain of trust bundles or for a proof of a quorum, with a single try for each request. No
// signature is checked here.
//
// The requests bypass the client's pool. They need no token, and the pin, not the first node that answers, decides
// which cluster is the right one.

import { after as afterMs } from '../clock.js';
import { TRY_MS } from '../transport/call.js';
import { type Http, type HttpRequest, readJson } from '../transport/http.js';
import { bundlePath, type FetchPage, readChain } from '../trust-chain.js';
import { compareRanks } from './bundle.js';
import { excerpt, Invalid } from './invalid.js';
import { SignedBundle } from './signed-bundle.js';

/** The longest chain. The operator should sign a bundle with the root key long before there are this many. */
const CHAIN_MAX = 1024;

export interface NodeChain {
  bundles: SignedBundle[];
  statements: string[];
}

/** Reads the bundles whose number is above `after`, and the statements of the last page. */
export async function readNodeChain(http: Http, origin: string, after: number, stop: AbortSignal): Promise<NodeChain> {
  const chain: NodeChain = { bundles: [], statements: [] };
  // Each page is parsed as it arrives, so that a server which is no node cannot fill the memory.
  await readChain(async (last) => {
    const page = await fetchPage(http, origin + bundlePath(last), stop);
    for (const text of page.bundles) append(chain.bundles, new SignedBundle(text));
    chain.statements = page.statements;
    return { ...page, statements: [] };
  }, after);
  return chain;
}

function append(bundles: SignedBundle[], next: SignedBundle): void {
  const last = bundles.at(-1);
  if (last && compareRanks(next.bundle, last.bundle) <= 0) {
    throw new Invalid('NotRising', "the node's bundles do not rise in number; check what listens at its address");
  }
  if (bundles.length === CHAIN_MAX) {
    const step = 'have an operator sign one with the root key (`epochctl key sign`)';
    throw new Invalid('TooLong', `the chain has more than ${CHAIN_MAX} bundles; ${step}`);
  }
  bundles.push(next);
}

/** Resolves to the node's answer to `challenge`, or to an empty text if it gives none. */
export async function readQuorumProof(http: Http, origin: string, challenge: string): Promise<string> {
  const headers = { 'content-type': 'application/json' };
  const request = { method: 'POST', headers, body: JSON.stringify({ challenge }) };
  const answer = await ask(http, `${origin}/v1/quorum`, request).catch(() => undefined);
  return typeof answer?.body.proof === 'string' ? answer.body.proof : '';
}

async function fetchPage(http: Http, url: string, stop: AbortSignal): ReturnType<FetchPage> {
  // A cache on the way could hold an answer from before a key was retired.
  const headers = { 'cache-control': 'no-cache' };
  const { status, body } = await ask(http, url, { method: 'GET', headers }, stop);
  const { bundles, statements = [], sequence, detail } = body;
  if (status === 200 && isTexts(bundles) && isTexts(statements) && typeof sequence === 'number') {
    return { bundles, statements, sequence };
  }
  const cause = typeof detail === 'string' ? excerpt(detail) : 'no trust bundles';
  throw new Error(`it answered ${status}: ${cause}`);
}

async function ask(http: Http, url: string, request: Omit<HttpRequest, 'signal'>, stop?: AbortSignal) {
  const timeout = new AbortController();
  const signal = stop ? AbortSignal.any([timeout.signal, stop]) : timeout.signal;
  const cancel = afterMs(TRY_MS, () => timeout.abort(), true);
  try {
    const response = await http.send(url, { ...request, signal });
    return { status: response.status, body: (await readJson(response)) ?? {} };
  } finally {
    cancel();
  }
}

function isTexts(value: unknown): value is string[] {
  return Array.isArray(value) && value.every((item) => typeof item === 'string');
}

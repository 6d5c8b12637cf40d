// Resolves host names so that a slow name server delays only the first connection.
//
// If a host's first name server is silent, each lookup takes 5 s, and Node.js runs only two at a time. Such a
// delay is longer than many leases. So connections share one lookup, and use the previous answer if it is
// slow.

import dns from 'node:dns';
import { isIP, type LookupFunction } from 'node:net';
import process from 'node:process';
import { nowMs, pause } from '../clock.js';
import type { HostAddress, KnownHost, Route } from './route.js';

/** After this time, a connection stops waiting and uses the previous answer. It is well below the shortest lease. */
const SLOW_MS = 100;
/** The lookup hints that `net.connect` uses by default. */
const HINTS = process.platform === 'win32' ? 0 : dns.ADDRCONFIG;

/** The lookups that are under way in this thread, by host. */
const running = new Map<string, { begunMs: number; answer: Promise<HostAddress[]> }>();

/** The `lookup` option for a route's sockets. Bun and Deno keep their own resolvers. */
export function lookupOption(route: Route): { lookup?: LookupFunction } {
  if (process.versions.bun ?? process.versions.deno) return {};
  const lookup: LookupFunction = (host, { all }, done) => {
    resolve(route, host).then(
      (found) => (all ? done(null, found) : done(null, found[0]?.address ?? '', found[0]?.family)),
      (error: unknown) => done(error as Error, ''),
    );
    // Resolve the other endpoints in advance, so that a failover does not wait for a name server.
    for (const other of route.origins.map(hostOf)) {
      if (!isIP(other) && !route.hosts?.has(other)) resolve(route, other).catch(() => undefined);
    }
  };
  return { lookup };
}

/** Whether a connection to `origin` still waits for a name server. */
export function isLookingUp(route: Route, origin: string): boolean {
  const host = hostOf(origin);
  return running.has(host) && !route.hosts?.has(host);
}

function hostOf(origin: string): string {
  return new URL(origin).hostname.replace(/^\[|\]$/g, '');
}

async function resolve(route: Route, host: string): Promise<HostAddress[]> {
  const hosts = (route.hosts ??= new Map<string, KnownHost>());
  const previous = hosts.get(host);
  // Do not repeat a slow lookup at once: it delays the application's own lookups, and the exit of the process.
  if (previous && Math.abs(Date.now() - previous.atUnixMs) < previous.tookMs) return previous.addresses;
  const { begunMs, answer } = running.getOrInsertComputed(host, begin);
  const event = answer.then(
    (addresses) => void hosts.set(host, { addresses, atUnixMs: Date.now(), tookMs: nowMs() - begunMs }),
    // Forget the old addresses: the name may have been removed, and its addresses given to another host.
    () => void hosts.delete(host),
  );
  if (previous) await pause(Math.max(0, begunMs + SLOW_MS - nowMs()), { event, isBackground: true });
  return hosts.get(host)?.addresses ?? answer;
}

function begin(host: string) {
  const asked = dns.promises.lookup(host, { all: true, hints: HINTS });
  return { begunMs: nowMs(), answer: asked.finally(() => running.delete(host)) };
}

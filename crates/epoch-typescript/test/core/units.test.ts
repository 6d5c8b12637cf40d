import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { type ConnectOptions, GrantLost, Refused, scope, ScopeHeld, type ScopeValue, Superseded } from 'epochd';
import { needsRenewal, summaryOf } from '../../src/certificates.js';
import { leaseClock } from '../../src/clock.js';
import { LeaseCell } from '../../src/keepalive/cell.js';
import { scopeListOf, scopeSetOf } from '../../src/scope-set.js';
import { requestOf, routeOf, settingsOf } from '../../src/settings.js';
import { Pool } from '../../src/transport/pool.js';
import { durationMs } from '../../src/values.js';

test('the lease clock counts a suspend, and no correction of the wall clock', () => {
  for (const stepMs of [10, 1000]) {
    let [monotonic, wall, uptime] = [0, 1e12, 5432];
    const now = leaseClock(
      () => monotonic,
      () => wall + monotonic,
      () => Math.floor((uptime + monotonic) / stepMs) * stepMs,
    );
    for (const correction of [3_600_000, -7_200_000, 50]) {
      monotonic += 777;
      wall += correction;
      assert.equal(now(), monotonic);
    }
    wall += 60_123;
    uptime += 60_123;
    assert.equal(now(), monotonic + 60_123);
  }
});

test('a lease ends a margin before its TTL, and a late answer never shortens it', () => {
  const cell = new LeaseCell();
  cell.renew(1000, 10_000);
  cell.renew(500, 10_000);
  assert.deepEqual([cell.loss(10_799), cell.loss(10_800)], [undefined, 'lapsed']);
});

test('a lease keeps the first cause of its loss', () => {
  const lossAfterNoticeAt = (nowMs: number) => {
    const cell = new LeaseCell();
    cell.renew(0, 10_000);
    cell.blame('stalled');
    cell.lose('expired', nowMs);
    return cell.loss(nowMs);
  };
  assert.deepEqual([lossAfterNoticeAt(9799), lossAfterNoticeAt(9800)], ['expired', 'stalled']);
});

test('a certificate is renewed after three quarters of its lifetime', () => {
  const certificate = summaryOf(`e30.${Buffer.from('{"iat":100,"exp":200}').toString('base64url')}.x`);
  assert.deepEqual([needsRenewal(certificate, 74_999), needsRenewal(certificate, 75_000)], [false, true]);
});

test('a client moves on to a restore of its cluster, and never back', async () => {
  let name = '';
  const answer = () => Promise.resolve(new Response('{}', { headers: { 'epochd-cluster': name } }));
  const pool = new Pool({ origins: ['mock:'] }, answer);
  const send = () => pool.send('mock:', { method: 'GET', path: '/' }, new AbortController().signal);
  for (name of ['a/1', 'a/2']) await send();
  for (name of ['a/1', 'b/3']) await assert.rejects(send(), { reason: 'WRONG_CLUSTER' });
});

test('values work as people type them', () => {
  const durations = ['\ufeff1m 30s\r\n', '1m30s', '1.5 minutes', '90000ms', 90_000];
  for (const duration of durations) assert.equal(durationMs('wait', duration), 90_000);
  const { origins } = routeOf({ endpoints: '\ufeffa:1, HTTPS://b/ ,[::1]:3/,a:1,\r\n' });
  assert.deepEqual(origins, ['http://a:1', 'https://b', 'http://[::1]:3']);
  const typed = '\ufefftoken\r\n';
  for (const content of [typed, Buffer.from(typed, 'utf16le'), Buffer.from(typed, 'utf16le').swap16()]) {
    writeFileSync('typed.token', content);
    assert.equal(routeOf({ tokenFile: 'typed.token' }).token?.text, 'token');
  }
});

test('a wrong option is refused with its cause', () => {
  const ofConnect: [unknown, RegExp][] = [
    ['a:1', /must be an object/],
    [{ token_file: 'a' }, /no option "token_file".*tokenFile/],
    [{ ttl: 10 }, /10 ms is out of range/],
    [{ endpoints: [] }, /not an endpoint/],
    [{ endpoints: 'a:99999' }, /not an endpoint/],
    [{ endpoints: 'http://me:secret@a:1' }, /"http:\/\/…@a:1"/],
    [{ endpoints: '127.0.0.1.example:1', token: 'a' }, /plaintext/],
    [{ token: 'a\nb' }, /holds no token/],
    [{ key: '-----BEGIN PRIVATE KEY-----' }, /cannot read that text/],
    [{ ca: 'package.json' }, /not PEM/],
    [{ ca: 'ca.pem', fetch }, /do not reach your fetch/],
    [{ guardSchema: 'a"b' }, /no schema's name/],
  ];
  for (const [options, message] of ofConnect as [ConnectOptions, RegExp][]) {
    assert.throws(() => [settingsOf(options), routeOf(options)], { name: 'UsageError', message });
  }
  const waits = ['30', '', '1M', '-1s', '25h', 'never', NaN, -Infinity].map((wait) => ({ wait }));
  for (const options of [...waits, { lockDelay: 30 }, { signatures: 0 }, { barrier: [] }, { barriers: {} }]) {
    assert.throws(() => requestOf('a', options as object, settingsOf({})), { name: 'UsageError' });
  }
  for (const name of ['', 'é'.repeat(257), 'a\n', '\ud800']) {
    assert.throws(() => requestOf(name, {}, settingsOf({})), { name: 'UsageError' });
  }
});

test('a wait can be without a limit', () => {
  const waits = [' forever\n', Infinity].map((wait) => requestOf('a', { wait }, settingsOf({})).waitMs);
  assert.deepEqual(waits, [Infinity, Infinity]);
});

test("a set's prefix never splits a surrogate pair, and equal sets share one copy", () => {
  assert.deepEqual(scopeSetOf(['a😁', 'a😀', 'a😁']).wire, { prefix: 'a', names: ['😀', '😁'] });
  assert.deepEqual(scopeSetOf(new Set(['ab', 'a'])).wire, { prefix: 'a', names: ['', 'b'] });
  const scopes = ['p/1', 'p/2'];
  assert.equal(scopeSetOf(scopes), scopeSetOf(scopes.values()));
  scopes[1] = 'p/3';
  assert.deepEqual(scopeSetOf(scopes).scopes, ['p/1', 'p/3']);
});

test('scopes that are no set or no list are refused with the cause', () => {
  function* endless(width = 1) {
    for (let number = 0; ; number++) yield String(number).padEnd(width);
  }
  for (const parse of [scopeSetOf, scopeListOf]) {
    const cases = [['ab', /not one string/], [undefined, /not undefined/], [[], /empty/], [['a', 1], /not number/]];
    for (const [scopes, message] of cases) assert.throws(() => parse(scopes), { name: 'UsageError', message });
  }
  assert.throws(() => scopeSetOf(endless()), /more than 1024/);
  assert.throws(() => scopeSetOf(endless(49).take(1024)), /50176 bytes/);
  assert.throws(() => scopeListOf(endless()), /at most 64/);
  assert.throws(() => scopeListOf(['a', 'a']), /"a" twice/);
});

test('a template gives each set of values a scope of its own', () => {
  assert.equal(scope('{{😀}}/{a}-{b}/{c}/{d}', { a: -7, b: 8n, c: true, d: '$&/{a}' }), '{😀}/-7-8/true/$&/{a}');
  for (const a of ['acme/eu', 1.5, 2 ** 53, null, undefined, new Date(), {}] as ScopeValue[]) {
    assert.throws(() => scope('{a}/{b}', { a, b: 1 }), { name: 'UsageError' });
  }
  for (const template of ['{a}{a}', '{a', '{}', '{toString}']) {
    assert.throws(() => scope(template, { a: 1 }), { name: 'UsageError' });
  }
});

test('Superseded is both a refusal and a loss', () => {
  class Own extends GrantLost {}
  const kinds = [Refused, GrantLost, Error, ScopeHeld, Own].map((kind) => new Superseded('') instanceof kind);
  assert.deepEqual(kinds, [true, true, true, false, false]);
});

test('a refusal has no member that a web framework would send if the error is not caught', () => {
  const error = new Superseded('late', { reason: 'EPOCH_SUPERSEDED' });
  for (const name of ['status', 'statusCode', 'headers']) assert.ok(!(name in error), name);
  assert.deepEqual([error.http.status, error.http.headers['epoch-reason']], [412, 'EPOCH_SUPERSEDED']);
});

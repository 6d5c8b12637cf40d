/// <reference lib="esnext.disposable" preserve="true" />

// The npm package `epochd`. It calls the cluster's JSON API, and has no native part.
//
// | Subject | Files |
// | --- | --- |
// | Connecting | The client (`client.ts`), and the state that it shares with its grants (`cluster.ts`). |
// | Settings | Options (`options.ts`), and their checks (`settings.ts`, `values.ts`). |
// | The holder | The holder's name (`holder-name.ts`), and its proofs of possession (`holder-key.ts`). |
// | Calls | `transport/` picks nodes (`transport/pool.ts`), retries (`transport/call.ts`), and follows a list's pages (`transport/pages.ts`). |
// | Host names | `transport/resolver.ts` keeps a slow name server from delaying new connections. |
// | Keepalives | `keepalive/` is the thread, which is built into a string. `clock.ts` is the lease clock. |
// | Many sessions | Sessions share keepalives (`keepalive/link.ts`) and loss streams (`keepalive/losses.ts`). |
// | A lease's end | `keepalive/cell.ts` keeps the end time in shared memory, so a check needs no event loop. |
// | Taking a grant | `acquire.ts` opens a session (`session.ts`), and `hold.ts` ties it to the caller's block. |
// | The open | `opening.ts` opens and acquires in one call, and tracks whether the outcome is unknown. |
// | Several scopes | The checks of sets and lists (`scope-set.ts`), the grants that share a session (`group.ts`), and their array (`grants.ts`). |
// | Who holds what | `observe/` has `get` and `list` (`observe/state.ts`), `observe/watch.ts` and `observe/follow.ts`. |
// | Events | `observe/stream.ts` moves between nodes, reads each connection (`observe/lines.ts`), and decides when events are gone (`observe/compaction.ts`). |
// | Steps | A detached grant's handle (`handle.ts`), and a step's request to resume it (`step.ts`). |
// | Using a grant | The interface for users (`grant.ts`), and the interface for drivers (`lease.ts`). |
// | Records | Reads and writes (`records.ts`), and the order of the writes (`record-order.ts`). |
// | Certificates | `certificates.ts` replaces certificates before they expire, and when their key is retired. `trust-chain.ts` caches the trust bundles, which `postgres/courier.ts` delivers to guards. |
// | Ending | A loss's error (`loss.ts`), a block's error (`ending.ts`), and the release of grants when the process exits (`holds.ts`). |
// | Async context | The enclosing blocks (`blocks.ts`), the caller's grant among them (`current.ts`), and whether that may be another job's (`overlap.ts`). |
// | Attempts | `attempts/` has task names (`attempts/task.ts`), and the context's attempt (`attempts/ambient.ts`). |
// | A replaced attempt | `attempts/replacement.ts` detects a higher attempt, and `attempts/delivery.ts` remembers it. |
// | Job systems | `bullmq/` and `temporal/` take the attempt from a job. |
// | Workflows | `workflow/` runs in Temporal's sandbox, and holds a grant across a workflow's activities. |
// | Scope templates | `scope.ts` |
// | Guarded writes | `postgres/`, with one file or more for each driver in `postgres/drivers/`. |
// | Rules of a write | A barrier in its database (`postgres/barriers.ts`), and one action for each intent (`postgres/intents.ts`). |
// | Gateways | `gateway/` fences HTTP (`gateway/fetch.ts`) and MCP tool calls (`gateway/mcp.ts`). |
// | Resources | `verifier/` verifies certificates, and has the fencing rule. |
// | LangGraph | `langgraph/` is the checkpointer. |
// | Users' tests | `testing/` is the test cluster, which reaches into the package by `test-hooks.ts`. |
// | Errors | Errors for reasons (`errors.ts`), and failures that no caller waits for (`warn.ts`). |
// | Other libraries | `private-parts.ts` lists and checks every private part of a driver or an SDK that the package uses. |
// | Helpers | `view.ts` makes an object that shares another's state. `signals.ts` works with abort signals. |

export { currentAttempt, withAttempt } from './attempts/index.js';
export type { TaskAttempt } from './attempts/task.js';
export { Client, connect } from './client.js';
export { currentGrant } from './current.js';
export {
  AttemptReplaced,
  CallInDoubt,
  CallInFlight,
  CannotVerify,
  CertificateInvalid,
  Denied,
  EpochError,
  EpochForked,
  EventsMissed,
  FenceDamaged,
  GrantLost,
  IncarnationVoid,
  IntentReused,
  NotForwarded,
  NotReady,
  Refused,
  RevisionMismatch,
  ScopeHeld,
  Superseded,
  Unavailable,
  UsageError,
} from './errors.js';
export type { HttpAnswer, Problem } from './errors.js';
export { Grant } from './grant.js';
export type { Grants } from './grants.js';
export type { FreeScope, HeldScope, Holding, ScopeList, ScopeState } from './observe/state.js';
export type { ScopeEvent, Watch } from './observe/watch.js';
export type { ConnectOptions, Fetch, FollowOptions, GrantAllOptions, GrantOptions } from './options.js';
export type { ResumeOptions, WatchOptions } from './options.js';
export { kyselyDialect } from './postgres/index.js';
export type { Admission, Database, Executed, Transaction, TransactionOptions, WriteOptions } from './postgres/index.js';
export type { PutRecordOptions, RecordChange, RecordInfo, RecordOptions, ScopeRecord } from './records.js';
export { scope, type ScopeValue } from './scope.js';
export type { Duration } from './values.js';
export { admit, type AdmitOptions, type Certificate } from './verifier/fence.js';
export { Verifier, type VerifierOptions } from './verifier/index.js';

/// <reference lib="esnext.disposable" preserve="true" />

export { Client, connect } from './client.js';
export { currentGrant } from './current.js';
export {
  CallInDoubt,
  CallInFlight,
  CertificateInvalid,
  Denied,
  EpochError,
  EpochForked,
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
export { Grant } from './grant.js';
export type { ConnectOptions, Fetch, GrantOptions } from './options.js';
export type { Admission, Database, Transaction, TransactionOptions, WriteOptions } from './postgres/index.js';
export type { RecordChange, RecordOptions, ScopeRecord } from './records.js';
export { scope, type ScopeValue } from './scope.js';
export type { Duration } from './values.js';

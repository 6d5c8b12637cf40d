// The array that `grantAll` returns. It ends all of its grants at once.

import { Grant } from './grant.js';
import type { Hold } from './hold.js';

/** One grant for each scope of `S`. For a tuple of scopes, this is a tuple too. */
export type GrantsOf<S> = S extends readonly string[] ? { -readonly [At in keyof S]: Grant } : Grant[];

/** The grants in the order of their scopes. `release()` and the end of `await using` act as they do on each grant. */
export type Grants<S = string[]> = GrantsOf<S> & AsyncDisposable & { release(): Promise<void> };

/** @internal */
export function grantsOf<S>(holds: Hold[]): Grants<S> {
  const grants = holds.map((hold) => new Grant(hold));
  const release = async () => {
    await Promise.all(grants.map((grant) => grant.release()));
  };
  // `await using` reads this getter where the block begins, and each grant must learn of that.
  const disposer = () => {
    const disposers = grants.map((grant) => grant[Symbol.asyncDispose]);
    return async () => {
      const outcomes = await Promise.allSettled(disposers.map((dispose) => dispose()));
      const failure = outcomes.find((outcome) => outcome.status === 'rejected');
      if (failure) throw failure.reason;
    };
  };
  const members = { release: { value: release }, [Symbol.asyncDispose]: { get: disposer } };
  // Return a copy, so that every grant is released even if the caller changes the array.
  return Object.defineProperties([...grants] as GrantsOf<S>, members) as Grants<S>;
}

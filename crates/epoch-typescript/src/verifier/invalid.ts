// Why a signed text is not accepted. This error stays inside the verifier, which turns it into a `Refused`.

export class Invalid extends Error {
  /** `check` names the check that failed, as the variants of epoch-core's errors do. */
  constructor(
    readonly check: string,
    message: string,
  ) {
    super(message);
  }
}

/** Returns what `work` returns, or the `Invalid` that it throws. */
export function outcomeOf<T>(work: () => T): T | Invalid {
  try {
    return work();
  } catch (error) {
    if (error instanceof Invalid) return error;
    throw error;
  }
}

/** Truncates untrusted text, so that it cannot flood a message or a log. */
export function excerpt(text: string): string {
  return /^.{0,64}/su.exec(text)?.[0] ?? '';
}

export function quoted(text: string): string {
  return JSON.stringify(excerpt(text));
}

import process from 'node:process';

/** Emits a process warning, for a failure that cannot be thrown to any caller. */
export function warn(message: string): void {
  process.emitWarning(message, 'EpochdWarning');
}

import process from 'node:process';

/** For a failure that no caller waits for. */
export function warn(message: string): void {
  process.emitWarning(message, 'EpochdWarning');
}

// Limits the loss streams. Each needs a socket, and keepalives and the application need file descriptors too.

import { readFileSync } from 'node:fs';
import { warn } from '../warn.js';

/**
 * The limit on open files is read only once there are this many streams, because Deno needs a permission to read
 * it.
 */
const STREAMS_MIN = 32;
const FILES_PER_STREAM = 4;

let streams = 0;
let filesMax: number | undefined;
let hasWarned = false;

/** Counts a stream until `ended` aborts. Throws if there is no room for it. */
export function reserveStream(ended: AbortSignal): void {
  ended.throwIfAborted();
  if (streams >= STREAMS_MIN && streams * FILES_PER_STREAM >= (filesMax ??= readFilesMax())) {
    const message =
      `this process may open only ${filesMax} files, so grants beyond ${streams} learn of a revoke ` +
      'at their next keepalive; raise the limit (ulimit -n)';
    if (!hasWarned) warn(message);
    hasWarned = true;
    throw new Error(message);
  }
  streams++;
  ended.addEventListener('abort', () => streams--);
}

/** Reads the limit on open files from /proc. On systems other than Linux, it returns Infinity. */
function readFilesMax(): number {
  try {
    return Number(/^Max open files +(\d+)/m.exec(readFileSync('/proc/self/limits', 'utf8'))?.[1] ?? Infinity);
  } catch {
    return Infinity;
  }
}

/** `thread.ts` with its imports, as one CommonJS script. `scripts/compile.js` generates it. */
export const THREAD_SOURCE: string;

// Reads credentials from files. The files can be replaced while the client runs.

import { readFileSync, statSync } from 'node:fs';

export interface Credential {
  /** The file's path. It is absent if the value cannot be read again. */
  path?: string;
  /** The last usable content. */
  text: string;
}

export const isToken = (text: string): boolean => /^[!-~]{1,8192}$/.test(text);
export const isPem = (text: string): boolean => /-----END [A-Z0-9 ]+-----/.test(text);

/** Reads a text file in UTF-8, or in the UTF-16 that Windows PowerShell writes. */
function readText(path: string): string {
  const bytes = readFileSync(path);
  if (bytes[0] === 0xfe || bytes[0] === 0) bytes.swap16();
  return bytes.toString(bytes[0] === 0xff || bytes[1] === 0 ? 'utf16le' : 'utf8').trim();
}

export function readCredential(path: string): Credential {
  const text = readText(path);
  // Keep the path only for a regular file. A pipe has been read to its end, and reopening it could block.
  return statSync(path).isFile() ? { path, text } : { text };
}

export function reread(credential: Credential, isUsable: (text: string) => boolean): string {
  try {
    const text = credential.path === undefined ? '' : readText(credential.path);
    if (isUsable(text)) credential.text = text;
  } catch {
    // The file is probably being replaced, so keep its last content.
  }
  return credential.text;
}

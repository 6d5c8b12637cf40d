// The trust file, which keeps a restart from rolling back to an earlier bundle. Its format is that of epoch-client.

import { randomUUID } from 'node:crypto';
import { accessSync, constants, readFileSync, readlinkSync, statSync } from 'node:fs';
import { open, rename, rm, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';
import { UsageError } from '../errors.js';
import * as fields from './fields.js';
import { Invalid } from './invalid.js';
import { parseObject } from './json.js';
import { parsePin, type Pins, startingAt } from './pins.js';
import { SignedBundle } from './signed-bundle.js';
import { readStatement } from './statement.js';
import { Trust } from './trust.js';

const FORMAT = 'epochd-trust-1';
/** This size fits a bundle with nine signatures, and a statement. */
const BYTES_MAX = 64 * 1024;
/** Linux follows at most this many symbolic links. */
const LINKS_MAX = 40;

export class TrustFile {
  readonly path: string;

  constructor(path: string) {
    // The path is made absolute, because the file is written later, possibly after a chdir.
    this.path = resolve(path);
  }

  /** Loads the stored trust. Without a file, trust starts from the pins. */
  load(pins: Pins): { trust: Trust; isCutOff: boolean } {
    try {
      const content = readIfPresent(this.path);
      if (!content) accessSync(dirname(resolved(this.path)), constants.W_OK);
      const trust = content ? parseTrust(content, pins) : new Trust(pins);
      return { trust, isCutOff: readIfPresent(this.#markPath())?.toString() === markText(trust) };
    } catch (error) {
      const step =
        error instanceof Invalid
          ? 'restore the file, or remove it and accept that a rollback may go unnoticed'
          : 'give the path of a file in a folder that this user can write to';
      throw new UsageError(`the trust file ${this.path} is unusable (${(error as Error).message}); ${step}`);
    }
  }

  async save({ pin, signed, statement }: Trust): Promise<void> {
    const stored = { bundle: signed?.text ?? null, format: FORMAT, pin: pin.text, statement: statement?.text ?? null };
    await replace(resolved(this.path), JSON.stringify(stored));
  }

  /** Stores whether the follower is cut off. A mark counts only for the bundle that it names. */
  async saveCutOff(trust: Trust, isCutOff: boolean): Promise<void> {
    await (isCutOff ? replace(this.#markPath(), markText(trust)) : rm(this.#markPath(), { force: true }));
  }

  #markPath(): string {
    return `${resolved(this.path)}.cut-off`;
  }
}

/** Parses the stored trust, and verifies its signatures again. If `pins` lacks the stored pin, trust starts anew. */
function parseTrust(content: Uint8Array, pins: Pins): Trust {
  const map = parseObject(content, 'Malformed', 'it is');
  if (fields.text(map, 'format') !== FORMAT) throw new Invalid('Malformed', `it is not of the format ${FORMAT}`);
  fields.onlyMembers(map, 'it', ['format', 'pin', 'bundle', 'statement']);
  const pin = parsePin(fields.text(map, 'pin'));
  if (pin.cluster !== pins[0].cluster) {
    throw new Invalid('OtherPin', `it is of the pin ${pin.text}, not ${pins[0].text}`);
  }
  const has = (name: string) => fields.value(map, name) !== null;
  const signed = has('bundle') ? new SignedBundle(fields.text(map, 'bundle')) : undefined;
  signed?.checkCluster(pin.cluster);
  signed?.checkKnown(pin.root);
  const statement = has('statement') ? readStatement(fields.text(map, 'statement'), pin) : undefined;
  const remaining = startingAt(pins, pin.root);
  return remaining ? new Trust(remaining, signed, statement) : new Trust(pins);
}

/** Returns the mark's content. It is compared after a restart, so it must never change. */
function markText({ bundle }: Trust): string {
  const last = bundle ? `${bundle.incarnation}/${bundle.sequence}` : 'none';
  return `The cluster has a root key that no pin names. Last trusted bundle: ${last}\n`;
}

function readIfPresent(path: string) {
  const found = statSync(path, { throwIfNoEntry: false });
  if (!found) return undefined;
  if (!found.isFile()) throw new Error('it is not a regular file');
  if (found.size > BYTES_MAX) {
    throw new Invalid('TooLarge', `it has ${found.size} bytes; at most ${BYTES_MAX} are accepted`);
  }
  return readFileSync(path);
}

/** Follows symbolic links one by one, because the last may lead to a file that does not exist yet. */
function resolved(path: string, linksLeft = LINKS_MAX): string {
  try {
    return linksLeft === 0 ? path : resolved(resolve(dirname(path), readlinkSync(path)), linksLeft - 1);
  } catch {
    return path;
  }
}

/** Replaces the file atomically and durably. This preserves the file's mode and owner. */
async function replace(path: string, content: string): Promise<void> {
  const temporary = `${path}.${randomUUID()}`;
  const old = await stat(path).catch(() => undefined);
  const file = await open(temporary, 'wx', 0o600);
  try {
    await file.writeFile(content);
    if (old) {
      // Ignore errors: only root can change a file's owner, and storing the trust matters more.
      await file.chown(old.uid, old.gid).catch(() => undefined);
      await file.chmod(old.mode);
    }
    await file.sync();
    await rename(temporary, path);
  } finally {
    await file.close();
    await rm(temporary, { force: true });
  }
  const folder = await open(dirname(path));
  await folder.sync().finally(() => folder.close());
}

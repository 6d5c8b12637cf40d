// The pins: a resource's trust anchors. While the cluster's root key is replaced, there are several.
//
// Invariant: the list is ordered from the oldest root key to the newest, and only the resource's owner extends it. No
// signature can tell which of two keys is the newer one, because the earlier key may be lost or stolen.

import { isBytes32, trimmed } from './encoding.js';
import { UUID } from './fields.js';
import { Invalid, quoted } from './invalid.js';
import { Key } from './key.js';

const PINS_MAX = 64;
const PIN = new RegExp(`^epochd-root:(${UUID}):(.*)$`);

export interface Pin {
  text: string;
  cluster: string;
  root: Key;
}

/** One or more pins of one cluster, oldest first. */
export type Pins = readonly [Pin, ...Pin[]];

export function parsePin(given: string): Pin {
  const [text, cluster, root] = PIN.exec(trimmed(given)) ?? [];
  if (text && cluster && root && isBytes32(root)) return { text, cluster, root: new Key(root) };
  // The user may have passed the root key's file instead of its pin.
  const shown = given.includes('private_key') ? 'that text' : quoted(given);
  throw new Invalid(
    'Pin',
    `${shown} is not of the form epochd-root:<cluster id>:<root key as base64url>; ask the cluster's operator for it`,
  );
}

/** Parses pins that are separated by commas, spaces or line breaks. */
export function parsePins(text: string): Pins {
  const [first = text, ...later] = trimmed(text).match(/[^,\p{White_Space}]+/gu) ?? [];
  const pins: [Pin, ...Pin[]] = [parsePin(first)];
  const { cluster } = pins[0];
  for (const item of later) {
    const pin = parsePin(item);
    if (pin.cluster !== cluster) {
      const cause = `the pins are of the clusters ${cluster} and ${pin.cluster}`;
      throw new Invalid('TwoClusters', `${cause}; list only one cluster's pins`);
    }
    if (pins.some((listed) => listed.text === pin.text)) {
      throw new Invalid('Repeated', 'a pin is listed twice; list each pin once, the oldest first');
    }
    if (pins.length === PINS_MAX) {
      throw new Invalid('TooMany', `there are more than ${PINS_MAX} pins; leave out the oldest`);
    }
    pins.push(pin);
  }
  return pins;
}

/** Returns the list from the pin of `root` on, or undefined if no pin has that key. */
export function startingAt(pins: Pins, root: Key): Pins | undefined {
  const at = pins.findIndex((pin) => pin.root.id === root.id);
  const first = pins[at];
  return first && [first, ...pins.slice(at + 1)];
}

import { createHash } from 'node:crypto';

import type { Key } from './types.js';

const KEY_BYTES_MAX = 1024;
const IDEMPOTENCY_KEY_BYTES_MAX = 255;
const CREDENTIAL_BYTES_MIN = 16;
/** A longer prefix is replaced by its hash, so that keys and idempotency keys have room. */
const PREFIX_BYTES_MAX = 128;
/** The fields of requests and responses that are lists of items with a key. */
const LISTS = ['checks', 'results', 'keys', 'usage', 'bans'] as const;

type Content = { key?: string; idempotency_key?: unknown; temporary?: string[] } & { [List in typeof LISTS[number]]?: Content[] };

/** Matches most keys that the daemon accepts as they are. */
const PLAIN_KEY = /^[^\ud800-\udfff]{1,341}$/;

const KEY_IN_PATH = /^\/v1\/(?:customers|limits\/[^/]+\/keys|(?:keys|usage|bans)\/[^/?]+)\/([^/?]+)/;

/** Allows any text or number as a key. The daemon rejects an empty one or more than 1024 bytes, so a hash replaces these. */
export function keyText(key: unknown): string {
  if (typeof key === 'string' && PLAIN_KEY.test(key)) return key;
  if (typeof key === 'number' || typeof key === 'bigint') return keyText(String(key));
  let bytes: Buffer;
  try {
    bytes = Buffer.from(key as string);
  } catch {
    throw new TypeError(`the key is ${key === null ? 'null' : `of the type ${typeof key}`}, it must be text or a number`);
  }
  return bytes.length > 0 && bytes.length <= KEY_BYTES_MAX ? bytes.toString() : hashed(bytes);
}

/** A key for messages. A long one may be a credential, so it has only its last characters, like a secret key in the daemon's lists. */
export function shown(key: string): string {
  return Buffer.byteLength(key) < CREDENTIAL_BYTES_MIN ? key : `…${Array.from(key).slice(-4).join('')}`;
}

/** Masks the key of a request's `path` in a text that may repeat it. */
export function withoutKey(text: string, path: string): string {
  const segment = KEY_IN_PATH.exec(path)?.[1];
  if (segment === undefined) return text;

  const key = decodeURIComponent(segment);
  const masked = shown(key);
  if (masked === key) return text;

  // the daemon may cut a long key
  const spellings = [segment, key].map((whole) => whole.slice(0, CREDENTIAL_BYTES_MIN).replace(/\W/g, '\\$&'));
  return text.replace(new RegExp(`(${spellings.join('|')})[^\\\\"]*`, 'g'), () => masked);
}

/** The content of a request, with a key that the daemon accepts. */
export function body<T extends { key: Key }>(content: T): T {
  const key = keyText(content.key);
  return key === content.key ? content : { ...content, key };
}

/** The text of an idempotency key. A number is the same key as its text, and null is none. */
export function idempotencyText(key: string | number | bigint | null | undefined): string | undefined {
  return key === undefined || key === null ? undefined : String(key);
}

export function hashed(text: string | Buffer): string {
  return createHash('sha256').update(text).digest('hex');
}

/** The idempotency key as the daemon has it. A hash replaces one that is only too long with the prefix. */
export function prefixedIdempotencyKey(prefix: string, key: unknown): string {
  const text = String(key);
  const room = IDEMPOTENCY_KEY_BYTES_MAX - Buffer.byteLength(text);
  return prefix + (room >= 0 && room < Buffer.byteLength(prefix) ? hashed(text) : text);
}

/** Checks the option `prefix`, and returns the text to put before each key. */
export function prefixText(prefix: unknown): string {
  if (typeof prefix !== 'string') throw new TypeError(`the prefix is ${String(prefix)}, it must be text`);
  const bytes = Buffer.from(prefix);
  return bytes.length > PREFIX_BYTES_MAX ? hashed(bytes) : bytes.toString();
}

/** The key as the daemon has it. `key` comes from `keyText`. */
export function prefixed(prefix: string, key: string): string {
  return prefix + (Buffer.byteLength(prefix + key) > KEY_BYTES_MAX ? hashed(key) : key);
}

/** The content of a request, with the prefix before each key. */
export function withPrefix(prefix: string, content: Content): Content {
  const copy = { ...content };
  if (copy.key !== undefined) copy.key = prefixed(prefix, keyText(copy.key));
  // an empty one stays empty, so that the daemon rejects it
  copy.idempotency_key &&= prefixedIdempotencyKey(prefix, copy.idempotency_key);
  for (const list of LISTS) copy[list] &&= copy[list].map((item) => withPrefix(prefix, item));
  return copy;
}

/** Removes the prefix from the keys in a response, and other keys from its lists. Returns false for such another key. */
export function removePrefix(prefix: string, content: Content): boolean {
  for (const list of LISTS) content[list] &&= content[list].filter((item) => removePrefix(prefix, item));
  content.temporary &&= content.temporary.map((key) => key.startsWith(prefix) ? key.slice(prefix.length) : key);

  // a masked key may be anyone's
  if (!content.key?.startsWith(prefix)) return content.key?.startsWith('…') ?? true;
  content.key = content.key.slice(prefix.length);
  return true;
}

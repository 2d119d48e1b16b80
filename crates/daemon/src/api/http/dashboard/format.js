/** Numbers, times and names as people read them. */

/**
 * With three digits or so.
 * @param {number} value
 */
export function number(value) {
  const size = Math.abs(value);
  const [unit, name] = size >= 999_500 ? [1e6, 'M'] : size >= 9_995 ? [1e3, 'k'] : [1, ''];
  const digits = size / unit >= 99.95 || Number.isInteger(value) && unit === 1 ? 0 : size / unit >= 0.095 ? 1 : 2;
  return `${Number((value / unit).toFixed(digits)).toLocaleString('en')}${name}`;
}

/**
 * With all its digits.
 * @param {number} value
 */
export const exact = (value) => value.toLocaleString('en');

/**
 * Like `exact`, for a number of tokens that may be unlimited.
 * @param {number | null} value
 */
export const quota = (value) => (value === null ? 'unlimited' : exact(value));

/**
 * The first of some names, and how many more there are.
 * @param {string[]} names
 * @param {number} few
 */
export const some = (names, few = 5) => names.slice(0, few).join(', ') + (names.length > few ? ` and ${names.length - few} more` : '');

/** Compares names, and the numbers in them by value: n2 comes before n10. */
export const compareNames = new Intl.Collator('en', { numeric: true }).compare;

/**
 * A time of RFC 3339 in the reader's time zone.
 * @param {string} time
 */
export const moment = (time) => new Date(time).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'long' });

/**
 * Like `moment`, for a cell: without the seconds and the time zone.
 * @param {string} time
 */
export const briefMoment = (time) => new Date(time).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'short' });

/**
 * A time in the reader's time zone, with its date unless it is of today or of the last hour.
 * @param {string | number} time
 */
export function clock(time) {
  const [then, now] = [new Date(time), new Date()];
  const isRecent = then.toDateString() === now.toDateString() || Math.abs(now.getTime() - then.getTime()) < 3_600_000;
  return then.toLocaleString(undefined, { dateStyle: isRecent ? undefined : 'medium', timeStyle: 'medium' });
}

/**
 * Milliseconds in a fitting unit.
 * @param {number | null} ms
 */
export function time(ms) {
  if (ms === null) {
    return '–';
  }
  /** @type {[number, number, string][]} */
  const units = [[10, 1, 'ms'], [1e3, 1, 'ms'], [120e3, 1e3, 's'], [7200e3, 60e3, 'min'], [48 * 3600e3, 3600e3, 'h']];
  const [, size, name] = units.find(([below]) => ms < below) ?? [0, 86_400e3, 'd'];
  return `${(ms / size).toFixed(ms < 10 ? 1 : 0)} ${name}`;
}

/**
 * How long ago something was heard of; what is younger than a second would only flicker.
 * @param {number | null} ms
 */
export const age = (ms) => (ms !== null && ms < 1000 ? 'now' : time(ms));

/** An Arabic letter or vowel mark, and one that can join the next letter. */
const ARABIC = String.raw`[[\u0620-\u06ff]&&\p{Alphabetic}]`;
const JOINING = `[${ARABIC}--[ءآأؤإاةدذرزوٱڈڑژۀۆۇۈۋےۓە]]`;
/** Where characters without a shape of their own give one to an emoji, an Indic conjunct or a Persian word. */
const SHAPING = [
  String.raw`\p{RGI_Emoji}`,
  String.raw`(?<=\p{Extended_Pictographic})[\ufe0e\ufe0f]`,
  String.raw`(?<=[\u094d\u09cd\u0a4d\u0acd\u0b4d\u0bcd\u0c4d\u0ccd\u0d4d\u0dca])[\u200c\u200d]`,
  String.raw`(?<=${JOINING})(?:\u200c(?=${ARABIC})|\u200d(?!${ARABIC}))`,
].join('|');
const HIDDEN = String.raw`[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\u2800]`;
/** Any space but a single plain one within the text. */
const ODD_SPACE = String.raw`[\p{Zs}--[ ]]|(?<=^| ) | (?= |$)`;

/**
 * Makes a function that writes out the characters that match a pattern.
 * @param {string} pattern
 * @returns {(text: string) => string}
 */
function writingOut(pattern) {
  const expression = new RegExp(`(${SHAPING})|${pattern}`, 'gv');
  return (text) => text.replace(expression, (char, shaped) => shaped ?? `\\u{${char.codePointAt(0)?.toString(16)}}`);
}

/** A text of anybody's: characters that can't be seen, or that turn the text around, are written out. */
export const visible = writingOut(HIDDEN);

/** The same for a key or a name, in which spaces matter too. The commands follow the same rules, in crates/text. */
export const visibleKey = writingOut(`${HIDDEN}|${ODD_SPACE}`);

/** Why requests are denied. @type {Record<string, string>} */
export const REASONS = {
  over_limit: 'there were not enough tokens left',
  unconfirmed: 'other nodes may have had tokens, but did not respond in time',
  partition: 'the nodes that responded had too few tokens, and another node is silent',
  too_large: 'its cost was above the capacity',
  banned: 'the key is banned',
  network_banned: 'the client\'s network is banned',
  deny_list: 'the client\'s address is on the rule\'s deny list',
  no_key: 'the request had no key, and the limit is metered',
  too_many_keys: 'the request had too many values for its key',
  queue_full: 'too many requests waited already',
  unavailable: 'the node could not decide, and the rule denies then',
};

/**
 * Tokens a second; `null` where there is no such rate.
 * @param {string} rate such as `100/s` or `5/15m`
 */
export function rate(rate) {
  const [, tokens, count, unit] = /^(\d+)\/(\d*)(ns|us|ms|s|m|h|d)$/.exec(rate) ?? [];
  if (!unit) {
    return null;
  }
  const seconds = { ns: 1e-9, us: 1e-6, ms: 1e-3, s: 1, m: 60, h: 3600, d: 86_400 }[unit] ?? 1;
  return Number(tokens) / (Number(count || 1) * seconds);
}

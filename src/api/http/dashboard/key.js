/** All that the node knows of one key. */

/** @import { Named } from './address.js' */
/** @import { Denials, Key, Limit, Replica, UsageRow } from './api.js' */

import { leaveKey } from './address.js';
import { get } from './api.js';
import { getDenials, lastDenial, showRows } from './denials.js';
import { age, compareNames, exact, moment, number, visible } from './format.js';
import { fill, find, say, sayMessage, table } from './page.js';
import { isMetered, showPeriods } from './usage.js';

const EVERY_MS = 2000;
const DENIAL_ROWS = 10;
/** Stands for all limits. Like the name of a rule's own denials, it begins with a character that no limit has. */
export const ANY_LIMIT = '(any)';

/**
 * The state of a key, or why a browser can't get it.
 * @param {string} key
 * @param {string} path
 * @returns {Promise<Key | string>}
 */
async function stateOf(key, path) {
  // browsers take these for steps in the path, however they are written
  return /^\.\.?$/.test(key) ? 'A browser can\'t ask for this key. Use curl --path-as-is.' : await get(`v1/keys/${path}`);
}

/** One key, in a window of its own while the page's address names it. */
export class KeyWindow {
  dialog = find('key', HTMLDialogElement);
  /**
   * For each run of a node: since when it is looked at, what it has granted since, and its last count.
   * @type {Map<string, { since: number, granted: number, last: number }>}
   */
  runs = new Map();
  timer = 0;
  /** The key that is open. @type {Named | null} */
  named = null;
  /** Whether its limit is metered, once that is known. @type {boolean | null} */
  metered = null;
  /** What had the focus before. @type {Element | null} */
  opener = null;

  constructor() {
    this.dialog.addEventListener('close', () => {
      // otherwise the address has changed first
      if (this.named !== null && !this.dialog.open) {
        this.show(null);
        leaveKey();
      }
    });
  }

  /**
   * Opens a key, or closes the window.
   * @param {Named | null} named
   */
  show(named) {
    clearTimeout(this.timer);
    this.runs.clear();
    [this.named, this.metered] = [named, null];
    if (named === null) {
      this.dialog.close();
      // on the way back to a view, the browser gives the focus to the view itself
      if (this.opener instanceof HTMLElement) {
        this.opener.focus({ preventScroll: true });
      }
      return;
    }
    const { limit, key } = named;
    say(find('key-title', HTMLElement), visible(key));
    say(find('key-limit', HTMLElement), `limit ${visible(limit)}`);
    say(find('key-denial', HTMLElement), '');
    find('key-state', HTMLElement).hidden = true;
    find('key-denials', HTMLElement).hidden = true;
    if (!this.dialog.open) {
      this.opener = document.activeElement;
      this.dialog.showModal();
    }
    void this.watch(named);
  }

  /** @param {Named} named */
  async watch(named) {
    const { limit, key } = named;
    let { metered } = this;
    /** @type {Key | string} */
    let answer;
    /** @type {UsageRow[]} */
    let periods = [];
    /** @type {Denials | null} */
    let denials = null;
    const path = `${encodeURIComponent(limit)}/${encodeURIComponent(key)}`;
    try {
      denials = await getDenials(limit === ANY_LIMIT ? { key } : { limit, key }, DENIAL_ROWS);
      answer = limit.startsWith('(') ? lastDenial(denials) : await stateOf(key, path);
      metered ??= (await get('v1/limits')).limits.some((/** @type {Limit} */ known) => known.name === limit && isMetered(known));
      if (typeof answer !== 'string' && metered) {
        // nodes that share only Redis have a key's state, but no rows
        periods = await get(`v1/usage/${path}`).then((page) => page.usage, () => []);
      }
    } catch (error) {
      answer = error instanceof Error ? error.message : String(error);
    }
    if (named !== this.named) {
      return;
    }
    this.metered = metered;
    if (denials) {
      showRows(denials);
    }
    find('key-state', HTMLElement).hidden = typeof answer === 'string';
    if (typeof answer === 'string') {
      sayMessage(find('key-denial', HTMLElement), answer);
    } else {
      this.update(answer, denials ? lastDenial(denials) : '');
      showPeriods(periods);
    }
    this.timer = setTimeout(() => void this.watch(named), EVERY_MS);
  }

  /**
   * @param {Key} key
   * @param {string} last why it was last denied
   */
  update(key, last) {
    const { capacity, level, weight, allowance } = key;
    say(find('key-limit', HTMLElement), `limit ${key.limit}${key.plan ? `, plan ${key.plan}` : ''}: ${key.rate}, ${key.algorithm}, ${key.accuracy}`);
    const ban = key.banned_until && `This key is banned until ${moment(key.banned_until)}.`;
    sayMessage(find('key-denial', HTMLElement), [ban ?? last, visible(key.warnings?.[0]?.detail ?? '')].join(' ').trim());
    const requests = key.waiting === 1 ? '1 request waits' : `${exact(key.waiting)} requests wait`;
    say(find('key-waiting', HTMLElement), key.waiting > 0 ? `${requests} for this key at this node.` : '');
    // several nodes can grant the last token at the same moment, and costs can be charged afterwards
    const left = level > -1
      ? `${exact(Math.floor(Math.max(level, 0)))} of ${exact(capacity)} tokens left`
      : `Overdrawn by ${exact(Math.floor(-level))} tokens`;
    say(find('key-level', HTMLElement), `${left}, on all nodes together`);
    say(find('key-usage', HTMLElement), `${exact(key.used)} used.${key.resets_at ? ` Next reset: ${moment(key.resets_at)}.` : ''}`);
    const meter = find('key-meter', HTMLMeterElement);
    [meter.max, meter.value] = [capacity, Math.max(level, 0)];
    const share = `This node holds ${number((weight ?? 0) * 100)} % of the limit, room for ${number(allowance ?? 0)} tokens.`;
    say(find('key-share', HTMLElement), weight === null || key.replicas.length < 2 ? '' : `${share} The others hold the rest.`);
    this.nodes(key.replicas);
  }

  /**
   * What each node grants, from how its counter has moved while the window was open.
   * @param {Replica[]} replicas
   */
  nodes(replicas) {
    const now = performance.now();
    const rates = replicas.map(({ node, incarnation, recent }) => {
      const name = `${incarnation} ${node}`;
      const run = this.runs.get(name) ?? { since: now, granted: 0, last: recent };
      // a key that was idle is counted anew
      run.granted += recent >= run.last ? recent - run.last : recent;
      run.last = recent;
      this.runs.set(name, run);
      return now > run.since ? (run.granted / (now - run.since)) * 1000 : null;
    });
    const all = rates.reduce((/** @type {number} */ sum, rate) => sum + (rate ?? 0), 0);
    // this node is the first
    const rows = replicas.map((replica, i) => ({ ...replica, rate: rates[i] ?? null, self: i === 0 }));
    rows.sort((a, b) => Number(b.self) - Number(a.self) || compareNames(a.node, b.node));
    table('key-nodes', rows, ({ node }) => node, (row, { node, rate, self, age_ms: heard }) => {
      const part = rate !== null && all > 0 ? `${number((rate / all) * 100)} %` : '–';
      fill(row, [self ? `${node} (this)` : node, rate === null ? '…' : number(rate), part, self ? '' : age(heard)]);
    });
  }
}

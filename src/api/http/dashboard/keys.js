/** The busiest and the most denied keys, and all that the node knows of one. */

/** @import { Key, Limit, Replica, TopKey, UsageRow } from './api.js' */

import { get } from './api.js';
import { REASONS, age, exact, fragment, moment, number, visible } from './format.js';
import { find, list, make, more, row, say } from './page.js';
import { isMetered, showPeriods } from './usage.js';

const FEW = 10;
const MANY = 100;
const EVERY_MS = 2000;
/** Looks at the busiest keys whose mean is shown, and the rate below which a key is left out. */
const LOOKS = 10;
const FORGOTTEN = 0.05;

/** The section of the page. */
export class Keys {
  /** Tokens asked for in each second, on average. @type {Map<string, TopKey & { demand: number }>} */
  busy = new Map();
  /** @type {TopKey[]} */
  denied = [];
  looks = 0;

  constructor() {
    this.more = more('keys-more', FEW, () => this.show());
    find('look-up', HTMLFormElement).addEventListener('submit', (event) => {
      event.preventDefault();
      location.hash = fragment(find('look-up-limit', HTMLSelectElement).value, find('look-up-key', HTMLInputElement).value);
    });
  }

  /** @param {Limit[]} limits */
  choose(limits) {
    const option = () => make('option');
    list(find('look-up-limit', HTMLElement), limits, ({ name }) => name, option, (element, { name }) => say(element, name));
  }

  /**
   * Takes in the keys that are asked for most at this moment. What is asked for in a fraction of a second says little, the mean
   * of many such moments does.
   * @param {TopKey[]} busy
   * @param {TopKey[]} denied
   */
  add(busy, denied) {
    this.looks += 1;
    const weight = Math.max(1 / this.looks, 1 / LOOKS);
    this.busy.forEach((key, name) => {
      key.demand *= 1 - weight;
      if (key.demand < FORGOTTEN) {
        this.busy.delete(name);
      }
    });
    busy.forEach((key) => {
      const known = this.busy.get(fragment(key.limit, key.key)) ?? { ...key, demand: 0 };
      known.demand += (key.demand ?? 0) * weight;
      this.busy.set(fragment(key.limit, key.key), known);
    });
    this.denied = denied.filter((key) => key.denied > 0);
    this.show();
  }

  show() {
    const busy = [...this.busy.values()].sort((a, b) => b.demand - a.demand).slice(0, MANY);
    const count = this.more.cut(this.denied.length > busy.length ? this.denied : busy, 'keys').length;
    this.table('denied-list', this.denied.slice(0, count), 'denied');
    this.table('busy-list', busy.slice(0, count), 'demand');
  }

  /**
   * @param {string} id
   * @param {TopKey[]} keys
   * @param {'demand' | 'denied'} counted
   */
  table(id, keys, counted) {
    // a row must not move away from under the mouse
    if (matchMedia('(hover: hover)').matches && find(id, HTMLElement).matches(':hover')) {
      return;
    }
    const create = (/** @type {TopKey} */ { limit, key, secret }) => {
      const made = row(3);
      // the node can't look up the end of a key
      made.children[0]?.append(secret ? visible(key) : make('a', { href: fragment(limit, key) }, visible(key)));
      made.children[2]?.classList.add('number');
      return made;
    };
    // two secret keys may have the same end
    const name = (/** @type {TopKey} */ one) => fragment(one.limit, one.key) + (one.secret ? ` ${keys.indexOf(one)}` : '');
    list(find(id, HTMLElement), keys, name, create, (element, key) => {
      say(element.children[1] ?? null, key.limit);
      // where there is no room for them
      element.title = `${visible(key.key)}, ${key.limit}`;
      say(element.children[2] ?? null, number(key[counted] ?? 0));
    });
  }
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
  /** @type {Limit[]} */
  limits = [];

  constructor() {
    addEventListener('hashchange', () => this.follow());
    this.dialog.addEventListener('close', () => {
      clearTimeout(this.timer);
      history.replaceState(null, '', location.pathname + location.search);
    });
  }

  /** Opens the key that the address names, or closes the window. */
  follow() {
    clearTimeout(this.timer);
    this.runs.clear();
    const [limit, key] = named(location.hash);
    if (limit === undefined || key === undefined) {
      this.dialog.close();
      return;
    }
    say(find('key-title', HTMLElement), visible(key));
    say(find('key-limit', HTMLElement), `limit ${limit}`);
    say(find('key-denial', HTMLElement), '');
    find('key-state', HTMLElement).hidden = true;
    if (!this.dialog.open) {
      this.dialog.showModal();
    }
    void this.watch(limit, key);
  }

  /**
   * @param {string} limit
   * @param {string} key
   */
  async watch(limit, key) {
    const asked = location.hash;
    /** @type {Key | string} */
    let answer;
    /** @type {UsageRow[]} */
    let periods = [];
    const path = `${encodeURIComponent(limit)}/${encodeURIComponent(key)}`;
    try {
      // browsers take these for steps in the path, however they are written
      answer = /^\.\.?$/.test(key)
        ? 'A browser can\'t ask for this key. Use curl --path-as-is.'
        : await get(`v1/keys/${path}`);
      if (typeof answer !== 'string' && this.limits.some((known) => known.name === limit && isMetered(known))) {
        // nodes that share only Redis have a key's state, but no rows
        periods = await get(`v1/usage/${path}`).then((page) => page.usage, () => []);
      }
    } catch (error) {
      answer = error instanceof Error ? error.message : String(error);
    }
    if (location.hash !== asked || !this.dialog.open) {
      return;
    }
    find('key-state', HTMLElement).hidden = typeof answer === 'string';
    if (typeof answer === 'string') {
      say(find('key-denial', HTMLElement), answer);
    } else {
      this.show(answer);
      showPeriods(periods);
    }
    this.timer = setTimeout(() => void this.watch(limit, key), EVERY_MS);
  }

  /** @param {Key} key */
  show(key) {
    const { capacity, level, weight, allowance, last_denied: reason, last_denied_age_ms: since } = key;
    say(find('key-limit', HTMLElement), `limit ${key.limit}${key.plan ? `, plan ${key.plan}` : ''}: ${key.rate}, ${key.algorithm}, ${key.accuracy}`);
    const last = reason && `This node last denied a request ${since ? `${age(since)} ago ` : ''}because ${REASONS[reason] ?? reason} (${reason}).`;
    const ban = key.banned_until && `This key is banned until ${moment(key.banned_until)}.`;
    say(find('key-denial', HTMLElement), ban ?? last ?? 'This node has denied no request lately.');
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
    list(find('key-nodes', HTMLElement), rows, ({ node }) => node, () => row(4), (element, { node, rate, self, age_ms: heard }) => {
      const part = rate !== null && all > 0 ? `${number((rate / all) * 100)} %` : '–';
      const texts = [self ? `${node} (this)` : node, rate === null ? '…' : number(rate), part, self ? '' : age(heard)];
      texts.forEach((text, i) => {
        say(element.children[i] ?? null, text);
        element.children[i]?.classList.toggle('number', i > 0);
      });
    });
  }
}

/**
 * Limit and key of the page's address.
 * @param {string} hash
 */
function named(hash) {
  try {
    const [limit, key] = hash.slice(1).split('/').map(decodeURIComponent);
    return limit && key ? [limit, key] : [];
  } catch {
    return [];
  }
}

/** All that the node knows of one key. */

/** @import { Named } from './address.js' */
/** @import { Cluster, Customer, Key, Limit, NodeUse, RecentUse, UsageRow } from './api.js' */
/** @import { Found } from './denials.js' */

import { leaveKey } from './address.js';
import { get, pause } from './api.js';
import { nodesOfList } from './coverage.js';
import { showCustomer } from './customer.js';
import { getDenials, lastDenial, showRows } from './denials.js';
import { compareNames, exact, moment, number, time, visible, visibleKey } from './format.js';
import { fill, find, say, sayMessage, table } from './page.js';
import { SpanChoice } from './span.js';
import { isMetered, showPeriods } from './usage.js';

const DENIAL_ROWS = 10;
/** Stands for all limits. Like the name of a rule's own denials, it begins with a character that no limit has. */
export const ANY_LIMIT = '(any)';

/**
 * The JSON at a path that ends in a key, or why a browser can't get it.
 * @param {string} key
 * @param {string} path
 */
async function getForKey(key, path) {
  // browsers take these for steps in the path, however they are written
  return /^\.\.?$/.test(key) ? 'A browser can\'t ask for this key. Use curl --path-as-is.' : await get(path);
}

/** @param {unknown} error */
const reasonOf = (error) => visible(error instanceof Error ? error.message : String(error));

/** @param {Key} key */
const isUnlimited = (key) => key.rate === 'unlimited';

/** @param {Key} key */
function levelText(key) {
  if (isUnlimited(key)) {
    return 'This key is unlimited.';
  }
  if (key.recent.unseen) {
    return `Its next request would find ${exact(key.capacity)} tokens.`;
  }
  // several nodes can grant the last token at the same moment, and costs can be charged afterwards
  const left = key.level > -1
    ? `${exact(Math.floor(Math.max(key.level, 0)))} of ${exact(key.capacity)} tokens left`
    : `Overdrawn by ${exact(Math.floor(-key.level))} tokens`;
  return `${left}, on all nodes together`;
}

/**
 * What it means that no request for a key is counted. Empty if the key is in use.
 * @param {Key} key
 * @param {boolean} mayBeKnown whether it has earlier denials or usage, or whether that was not asked
 */
function unseenText({ used, waiting, recent }, mayBeKnown) {
  if (used > 0 || waiting > 0 || recent.nodes.some((one) => one.granted > 0 || one.denied > 0)) {
    return '';
  }

  const span = time(Math.min(...recent.nodes.map((one) => one.span_ms)));
  const covered = `(last ${span}, ${nodesOfList(recent)})`;
  const doubt = recent.nodes.some((one) => one.lower_bounds)
    ? 'There were too many keys to count all, so it may have had some.'
    : 'Other nodes may have had some.';
  if (mayBeKnown) {
    return `No recent request for this key is counted ${covered}.${recent.unseen ? '' : ` ${doubt}`}`;
  }
  return `No request for this key is known ${covered}. ${recent.unseen ? 'It is idle, or misspelled.' : doubt}`;
}

/** One key, in a window of its own while the page's address names it. */
export class KeyWindow {
  dialog = find('key', HTMLDialogElement);
  /**
   * For each node: what it has granted in how long a time while the window was open, and its last response.
   * @type {Map<string, { granted: number, ms: number, last: NodeUse }>}
   */
  watched = new Map();
  /** Counts the calls of `watch`. Only the last one goes on. */
  watches = 0;
  choice = new SpanChoice('key-until', () => void this.watch());
  /** The node's latest response about its cluster. @type {Cluster | null} */
  cluster = null;
  /** The key that is open. @type {Named | null} */
  named = null;
  /** All limits, once they are known. @type {Limit[] | null} */
  limits = null;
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
   * @param {string} until the end of the list of denials from which the key is opened
   */
  show(named, until = '') {
    this.watches++;
    this.watched.clear();
    [this.named, this.limits] = [named, null];
    if (named === null) {
      this.dialog.close();
      // on the way back to a view, the browser gives the focus to the view itself
      if (this.opener instanceof HTMLElement) {
        this.opener.focus({ preventScroll: true });
      }
      return;
    }
    const { limit, key } = named;
    say(find('key-title', HTMLElement), visibleKey(key));
    say(find('key-limit', HTMLElement), `limit ${visibleKey(limit)}`);
    say(find('key-denial', HTMLElement), '');
    find('key-state', HTMLElement).hidden = true;
    find('key-denials', HTMLElement).hidden = true;
    showCustomer(null);
    this.choice.until.value = until;
    if (!this.dialog.open) {
      this.opener = document.activeElement;
      this.dialog.showModal();
    }
    void this.watch();
  }

  /** Renews the window until it is closed, or shows something else. */
  async watch() {
    const mine = ++this.watches;
    const isWanted = () => mine === this.watches;
    while (isWanted() && this.named && this.cluster) {
      const began = performance.now();
      await this.look(this.named, this.cluster, isWanted);
      await pause(performance.now() - began);
    }
  }

  /**
   * @param {Named} named
   * @param {Cluster} cluster
   * @param {() => boolean} isWanted
   */
  async look({ limit, key }, cluster, isWanted) {
    const { span } = this.choice;
    let { limits } = this;
    /** @type {Key | string} */
    let answer;
    /** @type {UsageRow[]} */
    let periods = [];
    /** @type {Found | null} */
    let denials = null;
    /** @type {Customer | string | null} */
    let customer = null;
    const path = `${encodeURIComponent(limit)}/${encodeURIComponent(key)}`;
    try {
      denials = await getDenials(limit === ANY_LIMIT ? { key } : { limit, key }, DENIAL_ROWS, span, cluster);
      answer = limit.startsWith('(') ? lastDenial(denials) : await getForKey(key, `v1/keys/${path}?recent=true`);
      limits ??= /** @type {Limit[]} */ ((await get('v1/limits')).limits);
      if (typeof answer !== 'string' && limits.some((known) => known.name === limit && isMetered(known))) {
        // nodes that share only Redis have a key's state, but no rows
        periods = await get(`v1/usage/${path}`).then((page) => page.usage, () => []);
      }
      if (limits.some(({ plans }) => plans?.length)) {
        customer = await getForKey(key, `v1/customers/${encodeURIComponent(key)}`).catch(reasonOf);
      }
    } catch (error) {
      answer = reasonOf(error);
    }
    if (!isWanted()) {
      return;
    }
    this.limits = limits;
    showCustomer(customer);
    if (denials) {
      showRows(denials);
    }
    find('key-state', HTMLElement).hidden = typeof answer === 'string';
    if (typeof answer === 'string') {
      sayMessage(find('key-denial', HTMLElement), answer);
    } else {
      this.update(answer, denials ? lastDenial(denials) : '');
      const mayBeKnown = span.end !== null || !!denials?.denials.length || periods.some(({ used }) => used > 0);
      say(find('key-unseen', HTMLElement), unseenText(answer, mayBeKnown));
      showPeriods(periods);
    }
  }

  /**
   * @param {Key} key
   * @param {string} last why it was last denied
   */
  update(key, last) {
    const { capacity, level, weight, allowance } = key;
    const rule = isUnlimited(key) ? key.rate : `${key.rate}, ${key.algorithm}, ${key.accuracy}`;
    say(find('key-limit', HTMLElement), `limit ${key.limit}${key.plan ? `, plan ${key.plan}` : ''}: ${rule}`);
    const ban = key.banned_until && `This key is banned until ${moment(key.banned_until)}.`;
    sayMessage(find('key-denial', HTMLElement), [ban ?? last, visible(key.warnings?.[0]?.detail ?? '')].join(' ').trim());
    const requests = key.waiting === 1 ? '1 request waits' : `${exact(key.waiting)} requests wait`;
    say(find('key-waiting', HTMLElement), key.waiting > 0 ? `${requests} for this key at this node.` : '');
    say(find('key-level', HTMLElement), levelText(key));
    // an unlimited key has a usage only if it is metered
    const usage = `${exact(key.used)} used.${key.resets_at ? ` Next reset: ${moment(key.resets_at)}.` : ''}`;
    say(find('key-usage', HTMLElement), isUnlimited(key) && key.used === 0 ? '' : usage);

    const meter = find('key-meter', HTMLMeterElement);
    meter.hidden = isUnlimited(key) || key.recent.unseen;
    [meter.max, meter.value] = [capacity, Math.max(level, 0)];
    const share = `This node holds ${number((weight ?? 0) * 100)} % of the limit, room for ${number(allowance ?? 0)} tokens.`;
    say(find('key-share', HTMLElement), weight === null || key.replicas.length < 2 || isUnlimited(key) ? '' : `${share} The others hold the rest.`);
    this.nodes(key.recent);
  }

  /**
   * Adds what a node has granted since its last response. Returns its rate while the window has been open.
   * @param {NodeUse} now
   */
  rate(now) {
    const watched = this.watched.get(now.node) ?? { granted: 0, ms: 0, last: now };
    // a shorter span has lost its older minute, so the difference says nothing
    if (now.span_ms > watched.last.span_ms) {
      watched.granted += Math.max(now.granted - watched.last.granted, 0);
      watched.ms += now.span_ms - watched.last.span_ms;
    }
    this.watched.set(now.node, { ...watched, last: now });
    return watched.ms > 0 ? (watched.granted / watched.ms) * 1000 : null;
  }

  /** @param {RecentUse} recent */
  nodes(recent) {
    say(find('key-coverage', HTMLElement), `Tokens granted (${nodesOfList(recent)}). The rates are those while this is open.`);

    // this node is the first
    const rows = recent.nodes.map((one, i) => ({ ...one, rate: this.rate(one), self: i === 0 }));
    const all = rows.reduce((sum, { rate }) => sum + (rate ?? 0), 0);
    rows.sort((a, b) => Number(b.self) - Number(a.self) || compareNames(a.node, b.node));
    table('key-nodes', rows, ({ node }) => node, (row, { node, rate, self, granted, span_ms: span, lower_bounds: isBound }) => {
      const part = rate !== null && all > 0 ? `${number((rate / all) * 100)} %` : '–';
      const count = `${isBound ? '≥ ' : ''}${exact(granted)}`;
      fill(row, [self ? `${node} (this)` : node, rate === null ? '…' : number(rate), part, count, time(span)]);
    });
  }
}

/** What keys have used under metered limits, in the whole cluster. */

/** @import { Limit, Update, UsagePage, UsageRow } from './api.js' */

import { fragment } from './address.js';
import { ROWS, TokenError, get } from './api.js';
import { nodesOfState } from './coverage.js';
import { briefMoment, exact, quota, visible, visibleKey } from './format.js';
import { fill, find, list, make, more, say, sayMessage, table } from './page.js';

const FEW = 15;
/** The node reads all keys for a sorted list. So the next one is asked for after this many times as long as the last one took. */
const PAUSES = 30;
/** From this part of its included tokens on, a key is marked. */
const NEAR_PERCENT = 80;

/** @param {Limit} limit */
export const isMetered = (limit) => (limit.history ?? (limit.algorithm === 'calendar-window' ? 1 : 0)) > 0;

/**
 * Fills a row of either table.
 * @param {HTMLElement} row
 * @param {UsageRow} usage
 * @param {string} first the text of the first cell
 * @param {string} [link]
 */
function fillUsage(row, { plan, used, capacity, extra, included, overage, ends_at: end, final }, first, link) {
  const percent = included ? Math.floor((used * 100) / included) : null;
  const allowed = quota(capacity) + (capacity !== null && extra > 0 ? ` + ${exact(extra)}` : '');
  const state = final ? ', final' : Date.parse(end) <= Date.now() ? ', not final' : '';
  const figures = [exact(used), allowed, quota(included), percent === null ? '–' : `${exact(percent)} %`, exact(overage)];
  fill(row, [first, plan ?? '–', ...figures, briefMoment(end) + state], link);
  row.children[5]?.classList.toggle('near', (percent ?? 0) >= NEAR_PERCENT);
}

/**
 * Shows the periods of the key that is open.
 * @param {UsageRow[]} periods
 */
export function showPeriods(periods) {
  find('key-periods', HTMLElement).hidden = periods.length === 0;
  table('key-period-list', periods, (one) => `${one.starts_at} ${one.ends_at}`, (row, one) => fillUsage(row, one, briefMoment(one.starts_at)));
}

export class Usage {
  limit = find('usage-limit', HTMLSelectElement);
  period = find('usage-period', HTMLSelectElement);
  sort = 'used';
  /** The rows, and the limit that they are of. @type {{ limit: string, usage: UsageRow[] }} */
  shown = { limit: '', usage: [] };
  /** Counts the requests, so that a late response to an earlier choice is dropped. */
  asked = 0;
  /** When the list may be asked for again. */
  due = 0;
  /** The nodes that a list would cover now. */
  nodes = '';

  constructor() {
    this.more = more('usage-more', FEW, () => this.show());
    const section = find('usage', HTMLElement);
    section.addEventListener('change', () => void this.load());
    const buttons = [...section.querySelectorAll('th button')];
    buttons.forEach((button) => button.addEventListener('click', () => {
      this.sort = button.getAttribute('value') ?? this.sort;
      buttons.forEach((other) => other.parentElement?.removeAttribute('aria-sort'));
      button.parentElement?.setAttribute('aria-sort', this.sort === 'key' ? 'ascending' : 'descending');
      void this.load();
    }));
  }

  /**
   * Offers the metered limits, and renews the list if that is due.
   * @param {Update} update
   */
  async look({ cluster, all }) {
    this.nodes = nodesOfState(cluster);
    if (!all) {
      return;
    }
    /** @type {Limit[]} */
    const metered = (await get('v1/limits')).limits.filter(isMetered);
    find('usage-none', HTMLElement).hidden = metered.length > 0;
    find('usage-some', HTMLElement).hidden = metered.length === 0;
    list(this.limit, metered, ({ name }) => name, () => make('option'), (element, { name }) => say(element, name));
    if (metered.length > 0 && performance.now() >= this.due) {
      void this.load();
    }
  }

  async load() {
    const [asked, began, limit] = [++this.asked, performance.now(), this.limit.value];
    this.due = Infinity;
    /** @type {UsagePage} */
    let page = { usage: [], next: null, unnamed_keys: 0, forgotten_tokens: 0 };
    let problem = '';
    try {
      page = await get(`v1/usage/${encodeURIComponent(limit)}?period=${this.period.value}&sort=${this.sort}&n=${ROWS}`);
    } catch (error) {
      const reason = error instanceof Error ? visible(error.message) : '';
      problem = error instanceof TokenError ? 'Only the administrator\'s token may list secret keys.' : `There is no list: ${reason}`;
    }
    if (asked !== this.asked) {
      return;
    }
    this.due = performance.now() + PAUSES * (performance.now() - began);
    const unnamed = page.unnamed_keys > 0 && `Keys that are missing because the node lacks their text: ${exact(page.unnamed_keys)}.`;
    const forgotten = page.forgotten_tokens > 0 && `Tokens that are lost, for example in a full table: ${exact(page.forgotten_tokens)}.`;
    sayMessage(find('usage-problem', HTMLElement), [problem, unnamed, forgotten].filter(Boolean).join(' '));
    // a long list may be minutes old
    say(find('usage-coverage', HTMLElement), `at ${new Date().toLocaleTimeString()}, on ${this.nodes}`);
    find('usage-rest', HTMLElement).hidden = page.next === null;
    this.shown = { limit, usage: page.usage };
    this.show();
  }

  show() {
    const { limit, usage } = this.shown;
    const name = (/** @type {UsageRow} */ one) => `${fragment(limit, one.key)} ${one.starts_at} ${one.ends_at}`;
    table('usage-list', this.more.cut(usage, 'keys'), name, (row, one) => fillUsage(row, one, visibleKey(one.key), fragment(limit, one.key)));
  }
}

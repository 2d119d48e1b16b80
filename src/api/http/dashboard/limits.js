/** The limits: what each has granted and denied in the last minutes. */

/** @import { History, InlineLimit, Limit, LimitHistory, Update, OffLimit, Rule, Series } from './api.js' */

import { get } from './api.js';
import { chart, draw, drawPeaks, markMinutes } from './chart.js';
import { REASONS, number, rate, some, visible } from './format.js';
import { fill, find, list, make, more, say, table } from './page.js';
import { PLACES, PRESENT, added, means, ranked, sum } from './series.js';

const FEW = 8;
/** Up to this window the rate of a limit is one that grants keep to. */
const WINDOW_MS = 60_000;

/** @param {LimitHistory} limit */
function create(limit) {
  return make(
    'li',
    { class: 'limit-row' },
    make('div', { class: 'about' }, make('h3', {}, limit.name), make('p', { class: 'rule soft' })),
    make('p', { class: 'now' }, make('span'), ' ', make('small', { class: 'bad' }), ' ', make('small', { class: 'near' })),
    chart('granted'),
    make('p', { class: 'why' }),
    chart('denied'),
    chart('unavailable'),
    make('div', { class: 'axis', 'aria-hidden': 'true' }),
  );
}

/**
 * How many requests were denied in all, and why, and how many no node could decide.
 * @param {Series} series
 * @param {number} seconds the length of an interval
 */
function why(series, seconds) {
  const count = (/** @type {number[]} */ rates) => number(Math.round(sum(rates) * seconds));
  const parts = Object.entries(series.denied).filter(([, rates]) => sum(rates) > 0);
  parts.sort((a, b) => sum(b[1]) - sum(a[1]));
  const reasons = parts.map(([reason, rates]) => `${count(rates)} ${reason}`).join(', ');
  const dry = series.would_deny.length > 0 ? `${count(series.would_deny)} would be denied` : '';
  const undecided = series.unavailable.length > 0 ? `${count(series.unavailable)} unavailable` : '';
  return [reasons && `denied in ${(PLACES * seconds) / 60} min: ${reasons}`, dry, undecided].filter(Boolean).join('; ') || 'none denied';
}

/** @param {string} name */
function aboutUnconfigured(name) {
  if (name.startsWith('(rule:')) {
    return 'requests from addresses in the rule\'s deny';
  }
  return name === '(other)' ? 'limits that callers define' : 'not configured at this node, or no longer';
}

/** @param {Record<string, Rule>} rules */
function showRules(rules) {
  const all = Object.entries(rules);
  find('rules', HTMLElement).hidden = all.length === 0;
  table('rule-list', all, ([name]) => name, (row, [name, { limits, requests }]) => {
    const entries = limits.map(({ limit, counted, status, checked = 0 }) => {
      const byStatus = status ? ` of ${number(checked)} with status ${status.join(' or ')}` : '';
      return `${visible(limit)}: ${counted > 0 || status ? number(counted) : 'nothing'}${byStatus}`;
    });
    fill(row, [name, entries.join(', '), ...[requests.total, requests.exempt, requests.errors].map(number)]);
  });
}

export class Limits {
  /** @type {History | null} */
  history = null;
  /** @type {Limit[]} */
  limits = [];
  /** @type {InlineLimit[]} */
  inline = [];
  /** @type {OffLimit[]} */
  off = [];
  /** When `history` arrived. Its last interval ended about one and a half intervals earlier. */
  received = 0;

  constructor() {
    this.more = more('limits-more', FEW, () => this.show());
    find('limits', HTMLElement).addEventListener('input', () => this.show());
    find('reasons', HTMLElement).append(
      ...Object.entries(REASONS).flatMap(([reason, text]) => [make('dt', {}, reason), make('dd', {}, text)]),
    );
  }

  /** @returns {'cluster' | 'node'} */
  get scope() {
    return document.querySelector('input[name=scope][value=node]:checked') ? 'node' : 'cluster';
  }

  /** @param {Update} update */
  async look({ cluster, history, all }) {
    [this.history, this.received] = [history, Date.now()];
    try {
      if (all) {
        const [configured, inline, { rules }] = await Promise.all(['v1/limits', 'v1/inline-limits', 'v1/rules'].map(get));
        this.limits = configured.limits;
        this.off = configured.off ?? [];
        this.inline = inline.limits;
        showRules(rules);
      }
    } finally {
      // a joining node has no list of limits, but has counted its responses
      find('scope', HTMLElement).hidden = cluster.cluster === null;
      this.show();
    }
  }

  show() {
    const { history, scope } = this;
    if (!history) {
      return;
    }
    const wanted = find('limit-filter', HTMLInputElement).value.trim().toLowerCase();
    const matches = (/** @type {{ name: string }} */ { name }) => name.toLowerCase().includes(wanted);
    const busy = ranked(history, scope).filter(matches);
    const rows = this.more.cut(busy, 'limits');
    list(find('limit-list', HTMLElement), rows, (limit) => limit.name, create, (row, limit) => this.update(row, limit, history));
    const idle = this.limits.filter(matches).map(({ name }) => name).filter((name) => !busy.some((limit) => limit.name === name));
    const none = busy.length > 0 ? '' : wanted ? 'No limit has such a name.' : 'No limit is configured.';
    say(find('limits-idle', HTMLElement), idle.length > 0 ? `Not asked for: ${some(idle, FEW)}` : none);
    const minutes = (PLACES * history.interval_ms) / 60_000;
    say(find('span', HTMLElement), `over the last ${minutes} minutes`);

    find('inline-limits', HTMLElement).hidden = this.inline.length === 0;
    table('inline-list', this.inline.filter(matches), ({ name }) => name, (row, limit) => {
      const counts = [limit.allowed + limit.would_deny, limit.denied].map(number);
      fill(row, [limit.name, limit.rate + this.switchOf(limit.name, true), ...counts]);
    });
  }

  /**
   * @param {string} name
   * @param {boolean} inline
   */
  switchOf(name, inline) {
    return this.off.some((off) => off.limit === name && off.inline === inline) ? ', switched off' : '';
  }

  /**
   * @param {HTMLElement} row
   * @param {LimitHistory} limit
   * @param {History} history
   */
  update(row, limit, history) {
    const series = limit[this.scope];
    const [intervals, seconds] = [history.reporting.length, history.interval_ms / 1000];
    const rule = this.limits.find(({ name }) => name === limit.name);
    const known = rule ? rate(rule.rate) : null;
    const each = known ?? 0;
    const denials = added(Object.values(series.denied), intervals);
    // the traffic chooses the unit, so that two limits show the same traffic alike
    const isRare = means(added([series.granted, denials], intervals), 60 / seconds).every((rate) => rate < 1);
    const [per, name] = isRare ? [60, 'min'] : [1, 's'];
    const unit = (/** @type {number} */ value) => `${number(value * per)}/${name}`;
    // rare requests make no rate in some seconds: a rate a minute is always that of a whole minute
    const last = per === 1 ? 1 : per / seconds;
    const [granted, denied] = [means(series.granted, last), means(denials, last)];
    const present = (/** @type {number[]} */ rates) => means(rates, Math.max(last, PRESENT)).at(-1) ?? 0;
    const [grantedNow, deniedNow, undecidedNow] = [present(series.granted), present(denials), present(series.unavailable)];
    // many keys have the limit many times, also those that were in use a while ago; and a long window's tokens may all be used
    // at its start
    const burst = each * seconds + (rule?.capacity ?? 0);
    const single = limit.keys <= 1 && series.granted.every((rate) => rate * seconds <= burst * 1.05)
      && known !== null && rule !== undefined && rule.window_ms <= WINDOW_MS;
    const dry = rule && !rule.enforce ? ', dry run' : this.switchOf(limit.name, false);
    const many = limit.keys > 1 ? ` for each of ${number(limit.keys)} keys` : '';
    const time = (/** @type {string} */ at) => new Date(at).toLocaleString([], { dateStyle: 'short', timeStyle: 'short' });
    const changed = rule?.changed_at ? `, set ${time(rule.changed_at)} by ${visible(rule.changed_by ?? '')}` : '';
    const about = rule ? `${rule.rate}${many}, ${rule.accuracy}${dry}${changed}` : aboutUnconfigured(limit.name);
    say(row.querySelector('.rule'), about);
    say(row.querySelector('.now span'), single ? `${unit(grantedNow)} of ${unit(each)}` : unit(grantedNow));
    say(row.querySelector('.now .bad'), deniedNow > 0 ? `${unit(deniedNow)} denied` : '');
    say(row.querySelector('.now .near'), undecidedNow > 0 ? `${unit(undecidedNow)} unavailable` : '');
    say(row.querySelector('.why'), why(series, seconds));
    const axis = row.querySelector('.axis');
    if (axis instanceof HTMLElement) {
      const { interval_ms: interval } = history;
      markMinutes(axis, row.querySelectorAll('.chart'), this.received - 1.5 * interval, (PLACES - 1) * interval);
    }
    const [grantedChart, deniedChart, undecidedChart] = row.querySelectorAll('.chart');
    if (grantedChart && deniedChart && undecidedChart) {
      const most = Math.max(...granted, single ? each : 0);
      say(grantedChart.querySelector('.most'), unit(most));
      // the line at that figure is a little below the edge, beside the figure
      draw(grantedChart, granted, PLACES, most * 1.1, single ? each : null, `granted now: ${unit(grantedNow)}`);
      drawPeaks(deniedChart, denied, PLACES, 'denied', unit);
      drawPeaks(undecidedChart, means(series.unavailable, last), PLACES, 'unavailable', unit);
      undecidedChart.toggleAttribute('hidden', series.unavailable.length === 0);
    }
  }
}

/** The limits: what each has granted and denied in the last minutes. */

/** @import { History, Limit, LimitHistory, Series } from './api.js' */

import { chart, draw, markMinutes } from './chart.js';
import { REASONS, number, rate, visible } from './format.js';
import { find, list, make, more, say } from './page.js';

const FEW = 8;
/** Intervals whose mean is the present rate. */
const PRESENT = 5;
/** Up to this window the rate of a limit is one that grants keep to. */
const WINDOW_MS = 60_000;
/** Intervals that the node keeps. */
const PLACES = 150;

/** @param {number[]} values */
const sum = (values) => values.reduce((total, value) => total + value, 0);

/** @param {Series} series */
const denied = (series) => sum(Object.values(series.denied).flat());

/**
 * The mean over so many intervals up to each one, except for the first, whose predecessors are no longer known.
 * @param {number[]} rates
 * @param {number} last
 */
function means(rates, last) {
  const all = rates.map((_, i) => sum(rates.slice(Math.max(0, i + 1 - last), i + 1)) / last);
  return all.slice(rates.length < PLACES ? 0 : last - 1);
}

/**
 * All requests denied, interval by interval.
 * @param {Series} series
 * @param {number} intervals
 */
function deniedOverTime(series, intervals) {
  const reasons = Object.values(series.denied);
  return Array.from({ length: intervals }, (_, i) => sum(reasons.map((rates) => rates[i] ?? 0)));
}

/** @param {LimitHistory} limit */
function create(limit) {
  return make(
    'li',
    { class: 'limit-row' },
    make('div', { class: 'about' }, make('h3', {}, limit.name), make('p', { class: 'rule soft' })),
    make('p', { class: 'now' }, make('span'), ' ', make('small', { class: 'bad' })),
    chart('granted'),
    make('p', { class: 'why' }),
    chart('denied'),
    make('div', { class: 'axis', 'aria-hidden': 'true' }),
  );
}

/**
 * How many requests were denied in all, and why.
 * @param {Series} series
 * @param {number} seconds the length of an interval
 */
function why(series, seconds) {
  const count = (/** @type {number[]} */ rates) => number(Math.round(sum(rates) * seconds));
  const parts = Object.entries(series.denied).filter(([, rates]) => sum(rates) > 0);
  parts.sort((a, b) => sum(b[1]) - sum(a[1]));
  const reasons = parts.map(([reason, rates]) => `${count(rates)} ${reason}`).join(', ');
  const dry = series.would_deny.length > 0 ? `${count(series.would_deny)} would be denied` : '';
  return [reasons && `denied in ${(PLACES * seconds) / 60} min: ${reasons}`, dry].filter(Boolean).join('; ') || 'none denied';
}

/** The section of the page. */
export class Limits {
  /** @type {History | null} */
  history = null;
  /** @type {Limit[]} */
  limits = [];
  /** When `history` arrived. Its last interval ended about one and a half intervals earlier. */
  received = 0;

  constructor() {
    this.more = more('limits-more', FEW, () => this.show());
    find('limits', HTMLElement).addEventListener('change', () => this.show());
    find('reasons', HTMLElement).append(
      ...Object.entries(REASONS).flatMap(([reason, text]) => [make('dt', {}, reason), make('dd', {}, text)]),
    );
  }

  /** @returns {'cluster' | 'node'} */
  get scope() {
    return document.querySelector('input[name=scope][value=node]:checked') ? 'node' : 'cluster';
  }

  show() {
    const { history, scope } = this;
    if (!history) {
      return;
    }
    const busy = history.limits.filter((limit) => limit[scope].allowed.length > 0 || denied(limit[scope]) > 0);
    const order = (/** @type {LimitHistory} */ limit) => [denied(limit[scope]), sum(limit[scope].allowed)];
    busy.sort((a, b) => {
      const [[deniedA = 0, allowedA = 0], [deniedB = 0, allowedB = 0]] = [order(a), order(b)];
      return deniedB - deniedA || allowedB - allowedA;
    });
    const rows = this.more.cut(busy, 'limits');
    list(find('limit-list', HTMLElement), rows, (limit) => limit.name, create, (row, limit) => this.update(row, limit, history));
    const idle = this.limits.filter(({ name }) => !busy.some((limit) => limit.name === name)).map(({ name }) => name);
    const rest = idle.length > FEW ? ` and ${idle.length - FEW} more` : '';
    const none = this.limits.length > 0 ? '' : 'No limit is configured.';
    say(find('limits-idle', HTMLElement), idle.length > 0 ? `Not asked for: ${idle.slice(0, FEW).join(', ')}${rest}` : none);
    const minutes = (PLACES * history.interval_ms) / 60_000;
    say(find('span', HTMLElement), `over the last ${minutes} minutes`);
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
    const { each, per, name } = known ?? { each: 0, per: 1, name: 's' };
    const unit = (/** @type {number} */ value) => `${number(value * per)}/${name}`;
    // rare requests make no rate in some seconds: a rate a minute is always that of a whole minute
    const last = per === 1 ? 1 : per / seconds;
    const refusals = deniedOverTime(series, intervals);
    const [granted, refused] = [means(series.granted, last), means(refusals, last)];
    const present = (/** @type {number[]} */ rates) => means(rates, Math.max(last, PRESENT)).at(-1) ?? 0;
    const [grantedNow, refusedNow] = [present(series.granted), present(refusals)];
    // many keys have the limit many times, also those that were in use a while ago; and a long window's tokens may all be used
    // at its start
    const burst = each * seconds + (rule?.capacity ?? 0);
    const single = limit.keys <= 1 && series.granted.every((rate) => rate * seconds <= burst * 1.05)
      && known !== null && rule !== undefined && rule.window_ms <= WINDOW_MS;
    const dry = rule && !rule.enforce ? ', dry run' : '';
    const many = limit.keys > 1 ? ` for each of ${number(limit.keys)} keys` : '';
    const time = (/** @type {string} */ at) => new Date(at).toLocaleString([], { dateStyle: 'short', timeStyle: 'short' });
    const changed = rule?.changed_at ? `, set ${time(rule.changed_at)} by ${visible(rule.changed_by ?? '')}` : '';
    const unknown = limit.name === '(other)' ? 'limits that callers define' : 'not configured at this node, or no longer';
    const about = rule ? `${rule.rate}${many}, ${rule.accuracy}${dry}${changed}` : unknown;
    say(row.querySelector('.rule'), about);
    say(row.querySelector('.now span'), single ? `${unit(grantedNow)} of ${unit(each)}` : unit(grantedNow));
    say(row.querySelector('.now small'), refusedNow > 0 ? `${unit(refusedNow)} denied` : '');
    say(row.querySelector('.why'), why(series, seconds));
    const axis = row.querySelector('.axis');
    if (axis instanceof HTMLElement) {
      const { interval_ms: interval } = history;
      markMinutes(axis, row.querySelectorAll('.chart'), this.received - 1.5 * interval, (PLACES - 1) * interval);
    }
    const [grantedChart, deniedChart] = row.querySelectorAll('.chart');
    if (grantedChart && deniedChart) {
      const [most, worst] = [Math.max(...granted, single ? each : 0), Math.max(...refused, 0)];
      say(grantedChart.querySelector('.most'), unit(most));
      // the line at that figure is a little below the edge, beside the figure
      draw(grantedChart, granted, PLACES, most * 1.1, single ? each : null, `granted now: ${unit(grantedNow)}`);
      say(deniedChart.querySelector('.most'), worst > 0 ? unit(worst) : '');
      draw(deniedChart, worst > 0 ? refused : [], PLACES, worst, null, `denied: at most ${unit(worst)}`);
    }
  }
}

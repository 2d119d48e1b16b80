/** The journal of denials, from all nodes. */

/** @import { Denials } from './api.js' */
import { get } from './api.js';
import { nodesOfList } from './coverage.js';
import { REASONS, exact, moment, some, visible } from './format.js';
import { fill, find, say, table } from './page.js';

const HOUR_MS = 3_600_000;
/** Journals that begin within this time of each other are named as one. */
const TOGETHER_MS = 5000;

/**
 * The denials of the last hour.
 * @param {{ key?: string, limit?: string }} search
 * @param {number} rows
 * @returns {Promise<Denials>}
 */
export const getDenials = (search, rows) => get(`v1/denials?${new URLSearchParams({ ...search, n: String(rows), cached: 'true' })}`);

/** @param {number} time */
const since = (time) => `since ${new Date(time).toLocaleTimeString()}`;

/**
 * Which time and which nodes a list covers, and what it lacks.
 * @param {Denials} all
 */
export function coverage(all) {
  // a journal may reach back further than the list
  const earliest = Date.now() - HOUR_MS;
  const journals = all.nodes.map((one) => ({ node: one.node, start: Math.max(Date.parse(one.since), earliest) }));
  journals.sort((a, b) => a.start - b.start);

  const first = journals[0]?.start ?? Date.now();
  const later = journals.filter(({ start }) => start > first + TOGETHER_MS);
  const common = journals[journals.length - later.length - 1]?.start ?? first;
  // the browser's clock may differ a little
  const span = common - earliest < 2 * TOGETHER_MS ? 'last hour' : since(common);

  const shorter = some(later.reverse().map(({ node, start }) => `${visible(node)} only ${since(start)}`), 2);
  return [span, nodesOfList(all), shorter, all.omitted > 0 && `${exact(all.omitted)} not listed`].filter(Boolean).join(', ');
}

/**
 * Says why a key was last denied.
 * @param {Denials} all
 */
export function lastDenial(all) {
  const row = all.denials.find((one) => !one.dry_run);
  if (!row) {
    return `No denial is known (${coverage(all)}).`;
  }
  return `Node ${row.node} last denied a request on ${moment(row.last)} because ${REASONS[row.reason] ?? row.reason} (${row.reason}).`;
}

/**
 * Fills the table in a key's window.
 * @param {Denials} all
 */
export function showRows(all) {
  const element = find('key-denials', HTMLTableElement);
  element.hidden = all.denials.length === 0;
  say(element.caption, `The latest denials (${coverage(all)})`);

  table('key-denial-list', [...all.denials.entries()], ([place]) => String(place), (row, [, one]) => {
    const request = [one.address, one.method, one.path].filter(Boolean).join(' ');
    const reason = `${one.limit}: ${one.reason}${one.dry_run ? ', dry run' : ''}`;
    fill(row, [new Date(one.last).toLocaleTimeString(), one.node, exact(one.count), reason, visible(request || one.key)]);
  });
}

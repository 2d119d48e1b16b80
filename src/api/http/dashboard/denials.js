/** The journal of denials, from all nodes. */

/** @import { Denials } from './api.js' */
import { get } from './api.js';
import { REASONS, exact, moment, some, visible } from './format.js';
import { fill, find, say, table } from './page.js';

/**
 * The denials of the last hour.
 * @param {{ key?: string, limit?: string }} search
 * @param {number} rows
 * @returns {Promise<Denials>}
 */
export const getDenials = (search, rows) => get(`v1/denials?${new URLSearchParams({ ...search, n: String(rows), cached: 'true' })}`);

/**
 * Which nodes a list covers, and what it lacks.
 * @param {Denials} all
 */
export function coverage({ missing, omitted, this_node_only: isAlone }) {
  const nodes = isAlone ? 'this node only' : `all nodes${missing.length > 0 ? ` but ${some(missing)}` : ''}`;
  return `last hour, ${nodes}${omitted > 0 ? `, ${exact(omitted)} not listed` : ''}`;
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

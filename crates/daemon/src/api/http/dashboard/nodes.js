/** The nodes, and what is wrong with each. */

/** @import { Cluster, Member, Update, NodeRates } from './api.js' */

import { allNodes, isUnheard, lengthOf } from './coverage.js';
import { age, compareNames, number, some, time, visible } from './format.js';
import { fill, find, say, table } from './page.js';

/** Those who need a look come first. */
const ORDER = ['vanished', 'silent', 'joining', 'alive'];
/** The largest difference between two clocks that `spillgate doctor` does not report. */
const CLOCKS_MS = 1000;

/**
 * What is wrong with a node, besides its state.
 * @param {Member} member
 * @param {Cluster} cluster
 */
function troubles({ self, unreached, differing_limits: differing, clock_offset_ms: offset }, { state, health }) {
  const texts = [
    self && state !== 'ready' && state,
    self && health.disk_error && `its disk fails: ${health.disk_error}`,
    self && health.files_set_aside.length > 0 && `it runs without the data in ${some(health.files_set_aside)}`,
    unreached && `not reached: ${unreached}`,
    differing.length > 0 && `other settings for ${some(differing)}`,
    offset !== null && Math.abs(offset) > CLOCKS_MS && `its clock is ${time(Math.abs(offset))} ${offset > 0 ? 'ahead' : 'behind'}`,
  ];
  return texts.filter((text) => typeof text === 'string').map(visible);
}

export class Nodes {
  /** @param {Update} update */
  look({ cluster, history }) {
    say(find('nodes-coverage', HTMLElement), `those with a problem first; rates of the last ${lengthOf(history, 1)}`);
    const rows = allNodes(cluster).map((member) => {
      // an idle node's last report holds until the next, but a silent one may be serving
      const rates = isUnheard(member) ? undefined : history.nodes.find(({ node }) => node === member.node);
      const notes = troubles(member, cluster);
      return { member, rates, notes, troubled: Number(notes.length > 0 || (rates?.unavailable ?? 0) > 0) };
    });
    rows.sort((a, b) => ORDER.indexOf(a.member.state) - ORDER.indexOf(b.member.state) || b.troubled - a.troubled
      || Number(b.member.self) - Number(a.member.self) || compareNames(a.member.node, b.member.node));
    table('node-list', rows, ({ member }) => member.node, (row, { member, rates, notes }) => update(row, member, rates, notes));
  }
}

/**
 * @param {HTMLElement} row
 * @param {Member} member
 * @param {NodeRates | undefined} rates
 * @param {string[]} notes
 */
function update(row, member, rates, notes) {
  row.className = member.state;
  fill(row, [
    member.self ? `${member.node} (this)` : member.node,
    [member.state, ...notes].join('; '),
    member.address ?? '–',
    ...[rates?.granted, rates?.denied, rates?.unavailable].map((rate) => (rate === undefined ? '–' : number(rate))),
    member.self ? '' : time(member.round_trip_ms),
    member.self ? '' : age(member.news_age_ms),
  ]);
  row.children[1]?.classList.toggle('near', member.state === 'joining' || notes.length > 0);
  row.children[5]?.classList.toggle('near', (rates?.unavailable ?? 0) > 0);
}

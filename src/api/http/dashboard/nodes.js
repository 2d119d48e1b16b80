/** The nodes, who decides, and what is wrong with them. */

/** @import { Cluster, History, Member, NodeRates } from './api.js' */

import { age, number, time, visible } from './format.js';
import { find, list, make, more, row, say } from './page.js';

const FEW = 10;
/** Those who need a look come first. */
const ORDER = ['silent', 'joining', 'alive'];

/**
 * Who decides, in words.
 * @param {Cluster} cluster
 */
function decider({ cluster, mode, redis }) {
  const texts = { local: cluster === null ? 'this node' : 'the nodes', redis: `Redis at ${redis?.address}`, degraded: 'this node alone: Redis does not answer' };
  return texts[/** @type {keyof typeof texts} */ (mode)] ?? mode;
}

/**
 * What is wrong now.
 * @param {Cluster} cluster
 */
export function problems({ state, members, redis, health, began_alone: beganAlone }) {
  const texts = [];
  // these texts are read out whenever they change, so they have no times in them
  const names = (/** @type {string[]} */ all) => all.slice(0, 5).join(', ') + (all.length > 5 ? ` and ${all.length - 5} more` : '');
  const nodes = (/** @type {Member[]} */ some) => names(some.map(({ node }) => node));
  const silent = members.filter((member) => member.state === 'silent');
  if (silent.length > 0) {
    const meanwhile = 'The tokens that silent nodes hold can\'t be used meanwhile.';
    texts.push(`${silent.length} of ${members.length} nodes silent: ${nodes(silent)}. ${meanwhile}`);
  }
  if (beganAlone) {
    texts.push('This node began alone, because no seed answered. It grants the whole limit, without the counts of others.');
  }
  if (health.seeds_refusing.length > 0) {
    texts.push(`The cluster is split: this node and ${names(health.seeds_refusing)} refuse each other. Each side grants the whole limit.`);
  }
  if (health.members_away.length > 0) {
    const either = 'A node that still runs and reaches no member grants the whole limit beside this cluster.';
    texts.push(`Vanished without leaving, and not back: ${names(health.members_away)}. ${either}`);
  }
  const differing = members.filter((member) => member.differing_limits.length > 0);
  if (differing.length > 0) {
    const limits = [...new Set(differing.flatMap((member) => member.differing_limits))];
    texts.push(`Other settings than here for ${names(limits)} on ${nodes(differing)}: the cluster may grant up to the larger limit.`);
  }
  if (redis && redis.state !== 'up') {
    texts.push(`Redis at ${redis.address} does not answer${redis.last_error ? `: ${redis.last_error}` : ''}.`);
  }
  if (health.configuration_error) {
    texts.push(`The changed configuration has a mistake, and the old one stays in force: ${health.configuration_error}`);
  }
  if (health.restart_needed) {
    texts.push('The configuration has changes that take a restart of this node.');
  }
  for (const file of health.files_set_aside) {
    texts.push(`This node could not use the data in ${file}, and runs without it.`);
  }
  for (const [limit, tokens] of Object.entries(health.forgotten_tokens)) {
    texts.push(`${tokens} tokens are missing from the usage of ${limit}, because the table was full.`);
  }
  if (health.snapshots_fail) {
    texts.push('This node can\'t write its snapshots.');
  }
  if (state !== 'ready') {
    texts.push(state === 'draining' ? 'This node is draining: it refuses all checks.' : 'This node is joining its cluster.');
  }
  return texts.map(visible);
}

/** The section of the page, and its head. */
export class Nodes {
  /** @type {Cluster | null} */
  cluster = null;
  /** @type {History | null} */
  history = null;

  constructor() {
    this.more = more('nodes-more', FEW, () => this.show());
  }

  show() {
    const { cluster, history } = this;
    if (!cluster) {
      return;
    }
    const facts = [
      ['node', cluster.node],
      ['cluster', cluster.cluster ?? 'none'],
      ['decided by', decider(cluster)],
      ['up', time(cluster.uptime_ms)],
      ['version', cluster.version],
    ];
    const create = (/** @type {string[]} */ [name = '']) => make('div', {}, make('dt', {}, name), make('dd'));
    list(find('facts', HTMLElement), facts, ([name = '']) => name, create, (fact, [, text = '']) => {
      say(fact.querySelector('dd'), visible(text));
    });
    find('scope', HTMLElement).hidden = cluster.cluster === null;
    const members = [...cluster.members].sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state));
    const rates = new Map((history?.nodes ?? []).map((node) => [node.node, node]));
    const rows = this.more.cut(members, 'nodes');
    list(find('node-list', HTMLElement), rows, ({ node }) => node, () => row(6), (element, member) => {
      update(element, member, rates.get(member.node));
    });
  }
}

/**
 * @param {HTMLElement} element
 * @param {Member} member
 * @param {NodeRates | undefined} rates
 */
function update(element, member, rates) {
  element.className = member.state;
  const texts = [
    member.self ? `${member.node} (this)` : member.node,
    member.state,
    rates ? number(rates.granted) : '–',
    rates ? number(rates.denied) : '–',
    member.self ? '' : time(member.round_trip_ms),
    member.self ? '' : age(member.news_age_ms),
  ];
  texts.forEach((text, i) => {
    const cell = element.children[i] ?? null;
    say(cell, text);
    cell?.classList.toggle('number', i > 1);
  });
  element.title = member.address ?? '';
}

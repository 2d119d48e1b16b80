/** The first line of the page: the node, and who decides. */

/** @import { Cluster } from './api.js' */

import { time, visible } from './format.js';
import { find, list, make, say } from './page.js';

/**
 * Who decides, in words.
 * @param {Cluster} cluster
 */
function decider({ cluster, mode, redis }) {
  const local = cluster === null ? 'this node' : 'the nodes';
  const degraded = redis ? 'this node alone: Redis does not respond' : `${local}, for the keys of a Memcached that fails`;
  const texts = { local, redis: `Redis at ${redis?.address}`, memcached: 'Memcached', degraded };
  return texts[/** @type {keyof typeof texts} */ (mode)] ?? mode;
}

/** @param {Cluster} cluster */
export function showFacts(cluster) {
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
}

/** What is wrong: one line above each view, and the causes with their remedies in the overview. */

/** @import { Cluster, Finding, Findings, History } from './api.js' */

import { allNodes, isUnheard, named } from './coverage.js';
import { compareNames, number, some, visible } from './format.js';
import { find, list, make, say, sayMessage } from './page.js';
import { present, sum } from './series.js';

/** The overview has room for so many findings, and for so many characters of a cause. */
const FEW = 3;
const CAUSE_LENGTH = 260;
/** The checks whose findings come first, because limits are not kept or data is lost meanwhile. */
const URGENT = [
  'node', 'switches', 'access', 'lockouts', 'rules', 'seeds', 'unavailable', 'peers', 'snapshots', 'redis', 'memcached', 'limits', 'configuration',
];
/** The view that has the details for a check. @type {Record<string, string>} */
const DETAILS = {
  unavailable: 'nodes', peers: 'nodes', addresses: 'nodes', clocks: 'nodes', limits: 'nodes', snapshots: 'nodes',
  confirmations: 'limits', waits: 'limits', timeouts: 'limits', names: 'limits',
  switches: 'limits',
  lockouts: 'limits', plans: 'usage', keys: 'keys',
};

/**
 * `spillgate doctor` looks only at this node. But any node may be unable to decide.
 * @param {History} history
 * @returns {Finding[]}
 */
function unavailable({ limits, nodes }) {
  const rate = sum(limits.map((limit) => present(limit.cluster.unavailable)));
  const where = some(nodes.filter((node) => node.unavailable > 0).map(({ node }) => node).sort(compareNames));
  const cause = `requests get the response "unavailable"${where && ` at ${where}`} (${number(rate)}/s), so they `
    + 'escape the common limit';
  const remedy = 'A node can\'t decide while it has no share of the limit, for example while it joins. Run `spillgate doctor` there.';
  return rate > 0 ? [{ check: 'unavailable', cause, remedy }] : [];
}

/**
 * Cuts a long text between two words, so that no number is cut.
 * @param {string} text
 */
const shortened = (text) => (text.length > CAUSE_LENGTH ? `${text.slice(0, CAUSE_LENGTH + 1).replace(/\s*\S*$/, '')} …` : text);

/**
 * The most urgent findings. Each check gets its turn, so that many silent peers don't hide a failing disk.
 * @param {Finding[]} findings
 */
function first(findings) {
  const turn = (/** @type {Finding} */ one) => findings.indexOf(one) - findings.findIndex(({ check }) => check === one.check);
  const chosen = findings.toSorted((a, b) => turn(a) - turn(b)).slice(0, FEW);
  return findings.filter((one) => chosen.includes(one)).map((one) => ({ ...one, cause: shortened(one.cause) }));
}

export class Verdict {
  /** The urgent ones first, and those of one check together. @type {Finding[]} */
  findings = [];
  all = false;
  button = find('findings-more', HTMLButtonElement);

  constructor() {
    this.button.addEventListener('click', () => {
      this.all = !this.all;
      this.show();
    });
  }

  /**
   * @param {Findings} found
   * @param {History} history
   * @param {Cluster} cluster
   */
  take(found, history, cluster) {
    const rank = (/** @type {Finding} */ { check }) => (URGENT.includes(check) ? URGENT.indexOf(check) : URGENT.length);
    const findings = [...found.findings, ...unavailable(history)];
    this.findings = findings.map((one) => ({ ...one, cause: visible(one.cause) })).sort((a, b) => rank(a) - rank(b));
    const checks = [...new Set(this.findings.map(({ check }) => check))];
    const things = findings.length === 1 ? '1 thing to do' : `${findings.length} things to do`;
    const unheard = allNodes(cluster).filter(isUnheard);
    const dead = unheard.length > 0 ? `. No response from ${named(unheard)}.` : '';
    // this line is read out whenever it changes, so it has no times in it
    const line = findings.length === 0 ? 'All is well.' : `${things}: ${checks.join(', ')}${dead}`;
    say(find('verdict', HTMLElement).firstElementChild, line);
    find('content', HTMLElement).classList.toggle('well', findings.length === 0);
    this.show();
  }

  show() {
    const { findings, all, button } = this;
    button.hidden = findings.length <= FEW && findings.every(({ cause }) => cause.length <= CAUSE_LENGTH);
    button.setAttribute('aria-expanded', String(all));
    say(button, all ? 'Show less' : findings.length > FEW ? `Show all ${findings.length} findings` : 'Show the whole text');
    const create = (/** @type {[number, Finding]} */ [, { check }]) => {
      const view = DETAILS[check];
      const link = view ? [' ', make('a', { href: `#${view}` }, `See the ${view}`)] : [];
      return make('li', {}, make('p', {}, make('b', {}, `${check}: `), make('span')), make('p', { class: 'soft' }, make('span'), ...link));
    };
    // by place, because a cause has times in it
    const shown = [...(all ? findings : first(findings)).entries()];
    list(find('findings', HTMLElement), shown, ([place, { check }]) => `${place} ${check}`, create, (item, [, { cause, remedy }]) => {
      item.querySelectorAll('span').forEach((span, i) => sayMessage(span, i === 0 ? cause : visible(remedy)));
    });
  }
}

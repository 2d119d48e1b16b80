/** The verdict of the checks of `spillgate doctor` in one line, which opens to the findings and their remedies. */

/** @import { Findings } from './api.js' */

import { visible } from './format.js';
import { find, list, make, say } from './page.js';

/** @param {Findings | null} found `null` while the node does not answer */
export function verdict(found) {
  const element = find('verdict', HTMLElement);
  element.hidden = found === null;
  if (found === null) {
    return;
  }
  const { findings, fine } = found;
  const checks = [...new Set(findings.map(({ check }) => check))].join(', ');
  const things = findings.length === 1 ? '1 thing to do' : `${findings.length} things to do`;
  say(element.querySelector('summary'), findings.length === 0 ? 'All is well: nothing to do.' : `${things}: ${checks}`);
  element.classList.toggle('well', findings.length === 0);
  const create = () => make('li', {}, make('p'), make('p', { class: 'soft' }));
  // by place, because a cause has times in it
  list(find('findings', HTMLElement), [...findings.entries()], ([place]) => String(place), create, (item, [, finding]) => {
    say(item.children[0] ?? null, visible(`${finding.check}: ${finding.cause}`));
    say(item.children[1] ?? null, finding.remedy);
  });
  say(find('fine', HTMLElement), `Found nothing: ${fine.join(', ')}.`);
}

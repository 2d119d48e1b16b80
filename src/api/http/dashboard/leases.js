/** Who holds leases, in the whole cluster. */

/** @import { Lease } from './api.js' */

import { number, time, visible } from './format.js';
import { find, list, more, row, say } from './page.js';

const FEW = 10;
/** The columns from this one on are numbers. */
const NUMBERS = 4;

/** The section of the page. It is hidden until a lease has been seen. */
export class Holders {
  /** The oldest leases, and the number of all. @type {{ leases: Lease[], total: number }} */
  held = { leases: [], total: 0 };

  constructor() {
    this.more = more('holders-more', FEW, () => this.show());
  }

  show() {
    const { leases, total } = this.held;
    if (total > 0) {
      find('holders', HTMLElement).hidden = false;
    }
    say(find('holders-count', HTMLElement), `${number(total)} on all nodes${total > 1 ? ', the oldest first' : ''}`);
    list(find('holder-list', HTMLElement), this.more.cut(leases, 'leases'), ({ lease }) => lease, () => row(7), (element, lease) => {
      const names = [visible(lease.key), lease.limit, visible(lease.holder ?? '–'), lease.node];
      [...names, number(lease.cost), time(lease.age_ms), time(lease.expires_in_ms)].forEach((text, i) => {
        say(element.children[i] ?? null, text);
        element.children[i]?.classList.toggle('number', i >= NUMBERS);
      });
    });
  }
}

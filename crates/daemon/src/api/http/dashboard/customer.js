/** The key that is open, under all limits that have plans. */

/** @import { Customer, ScheduledChange } from './api.js' */

import { briefMoment, exact, moment, quota, visible } from './format.js';
import { fill, find, say, sayMessage, table } from './page.js';

/** @param {ScheduledChange} change */
function changeText({ from, ...settings }) {
  const named = Object.entries(settings).map((setting) => setting.join(' '));
  return `From ${moment(from)}: ${named.join(', ') || 'no plan'}.`;
}

/** @param {Customer} customer */
function planText({ plan, scheduled, expires_at: expiry }) {
  const present = plan === null ? 'No plan is stored.' : `Plan ${plan}.`;
  return [present, scheduled && changeText(scheduled), expiry && `The settings expire on ${moment(expiry)}.`].filter(Boolean).join(' ');
}

/** @param {Customer | string | null} customer a text says why it is missing, and `null` shows nothing */
export function showCustomer(customer) {
  const known = typeof customer === 'string' ? null : customer;
  find('customer', HTMLElement).hidden = customer === null;
  sayMessage(find('customer-problem', HTMLElement), typeof customer === 'string' ? `These figures are missing: ${customer}` : '');
  say(find('customer-plan', HTMLElement), known ? visible(planText(known)) : '');

  find('customer-limits', HTMLElement).hidden = known === null;
  table('customer-list', known?.limits ?? [], ({ limit }) => limit, (row, one) => {
    const included = one.included === null ? '–' : exact(one.included);
    const reset = one.resets_at === null ? '–' : briefMoment(one.resets_at);
    fill(row, [one.limit, one.plan ?? '–', exact(one.used), quota(one.capacity), quota(one.remaining), included, reset]);
  });
}

/** Sums and means of the rates in the node's history. */

/** @import { Series } from './api.js' */

/** Intervals whose mean is the present rate. */
export const PRESENT = 5;
/** Intervals that the node keeps. */
export const PLACES = 150;

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** @param {Series} series */
export const denied = (series) => sum(Object.values(series.denied).map(sum));

/**
 * The mean of the last intervals. A node that has just started has fewer.
 * @param {number[]} rates
 */
export const present = (rates) => sum(rates.slice(-PRESENT)) / (Math.min(PRESENT, rates.length) || 1);

/**
 * Adds lists of rates, interval by interval.
 * @param {number[][]} lists
 * @param {number} intervals
 */
export const added = (lists, intervals) => Array.from({ length: intervals }, (_, i) => sum(lists.map((rates) => rates[i] ?? 0)));

/**
 * The mean over so many intervals up to each one, except for the first, whose predecessors are no longer known.
 * @param {number[]} rates
 * @param {number} last
 */
export function means(rates, last) {
  const all = rates.map((_, i) => sum(rates.slice(Math.max(0, i + 1 - last), i + 1)) / last);
  return all.slice(rates.length < PLACES ? 0 : last - 1);
}

/**
 * The limits that had requests. Those with the most requests that were not allowed, or only by a dry run, come first.
 * @param {import('./api.js').History} history
 * @param {'cluster' | 'node'} scope
 */
export function ranked(history, scope) {
  const failed = (/** @type {Series} */ series) => denied(series) + sum(series.would_deny) + sum(series.unavailable);
  return history.limits
    .map((limit) => ({ limit, allowed: sum(limit[scope].allowed), others: failed(limit[scope]) }))
    .filter(({ allowed, others }) => allowed + others > 0)
    .sort((a, b) => b.others - a.others || b.allowed - a.allowed)
    .map(({ limit }) => limit);
}

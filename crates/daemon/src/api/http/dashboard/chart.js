/** Small charts: rates over time as areas. */

import { list, make, say } from './page.js';

const WIDTH = 300;
const HEIGHT = 100;
const MINUTE_MS = 60_000;
const SVG = 'http://www.w3.org/2000/svg';

/**
 * An empty chart: an area, and a line across it.
 * @param {string} kind its class
 */
export function chart(kind) {
  const svg = document.createElementNS(SVG, 'svg');
  svg.setAttribute('viewBox', `0 0 ${WIDTH} ${HEIGHT}`);
  svg.setAttribute('preserveAspectRatio', 'none');
  svg.setAttribute('role', 'img');
  for (const part of ['area', 'line', 'limit', 'minutes']) {
    const path = document.createElementNS(SVG, 'path');
    path.setAttribute('class', part);
    svg.append(path);
  }
  return make('div', { class: `chart ${kind}` }, make('span', { class: 'most' }), svg);
}

/**
 * Marks the whole minutes on the time axis below some charts, and in these charts.
 * @param {HTMLElement} axis
 * @param {Iterable<Element>} charts
 * @param {number} end the time at the right edge, in milliseconds
 * @param {number} span the time between the edges
 */
export function markMinutes(axis, charts, end, span) {
  const first = Math.ceil((end - span) / MINUTE_MS) * MINUTE_MS;
  const minutes = Array.from({ length: Math.floor((end - first) / MINUTE_MS) + 1 }, (_, i) => first + i * MINUTE_MS);
  const part = (/** @type {number} */ time) => 1 - (end - time) / span;
  list(axis, minutes, String, () => make('span'), (label, time) => {
    say(label, new Date(time).toLocaleTimeString([], { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' }));
    label.style.left = `${part(time) * 100}%`;
    // centred, except near an edge, which it must not cross
    label.style.translate = part(time) < 0.05 ? '0' : part(time) > 0.95 ? '-100%' : '-50%';
  });
  const lines = minutes.map((time) => `M${(part(time) * WIDTH).toFixed(1)},0V${HEIGHT}`).join('');
  for (const chart of charts) {
    chart.querySelector('.minutes')?.setAttribute('d', lines);
  }
}

/**
 * Draws rates, the last one at the right edge.
 * @param {Element} chart
 * @param {number[]} rates
 * @param {number} places how many there is room for
 * @param {number} most the rate at the upper edge
 * @param {{ rate: number, places: number } | null} limit where the line lies, and how many of the last places it spans
 * @param {string} label what the chart shows, for who can't see it
 */
export function draw(chart, rates, places, most, limit, label) {
  const [area, line, across] = chart.querySelectorAll('path');
  const x = (/** @type {number} */ i) => (((places - rates.length + i) * WIDTH) / (places - 1)).toFixed(1);
  const y = (/** @type {number} */ rate) => (HEIGHT - (rate / (most || 1)) * HEIGHT).toFixed(1);
  const points = rates.map((rate, i) => `${x(i)},${y(rate)}`).join('L');
  const end = `${x(rates.length - 1)},${HEIGHT}`;
  area?.setAttribute('d', points && `M${x(0)},${HEIGHT}L${points}L${end}Z`);
  line?.setAttribute('d', points && `M${points}`);
  across?.setAttribute('d', limit === null ? '' : `M${x(rates.length - limit.places)},${y(limit.rate)}H${WIDTH}`);
  chart.querySelector('svg')?.setAttribute('aria-label', label);
}

/**
 * Draws rates up to the highest one, and names that. The chart stays empty if all are 0.
 * @param {Element} chart
 * @param {number[]} rates
 * @param {number} places
 * @param {string} what
 * @param {(rate: number) => string} unit
 */
export function drawPeaks(chart, rates, places, what, unit) {
  const most = Math.max(...rates, 0);
  say(chart.querySelector('.most'), most > 0 ? unit(most) : '');
  draw(chart, most > 0 ? rates : [], places, most, null, `${what}: at most ${unit(most)}`);
}

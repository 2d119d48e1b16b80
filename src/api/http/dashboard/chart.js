/** Small charts: rates over time as areas. */

import { make } from './page.js';

const WIDTH = 300;
const HEIGHT = 100;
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
  for (const part of ['area', 'line', 'limit']) {
    const path = document.createElementNS(SVG, 'path');
    path.setAttribute('class', part);
    svg.append(path);
  }
  return make('div', { class: `chart ${kind}` }, make('span', { class: 'most' }), svg);
}

/**
 * Draws rates, the last one at the right edge.
 * @param {Element} chart
 * @param {number[]} rates
 * @param {number} places how many there is room for
 * @param {number} most the rate at the upper edge
 * @param {number | null} limit where the line lies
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
  across?.setAttribute('d', limit === null ? '' : `M0,${y(limit)}H${WIDTH}`);
  chart.querySelector('svg')?.setAttribute('aria-label', label);
}

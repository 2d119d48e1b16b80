/** Shows the view that the address names, and asks the node for an update. */

/** @import { Cluster, View } from './api.js' */

import { arrive, namedElement, namedKey } from './address.js';
import { JoiningError, TokenError, get, token } from './api.js';
import { Bans } from './bans.js';
import { showFacts } from './facts.js';
import { visible } from './format.js';
import { KeyWindow } from './key.js';
import { Keys } from './keys.js';
import { Holders } from './leases.js';
import { Limits } from './limits.js';
import { Nodes } from './nodes.js';
import { Overview } from './overview.js';
import { find, say } from './page.js';
import { PLACES, PRESENT } from './series.js';
import { Usage } from './usage.js';
import { Verdict } from './verdict.js';

const EVERY_MS = 2000;
/** What changes seldom, or takes the node longer, is asked for once in so many rounds. */
const SELDOM = 2;

/** What fills each view, by its id. @type {Record<string, View[]>} */
const VIEWS = {
  overview: [new Overview()],
  limits: [new Limits()],
  usage: [new Usage()],
  keys: [new Keys()],
  leases: [new Holders(), new Bans()],
  nodes: [new Nodes()],
};
/** The views that need the whole history. */
const CHARTED = ['overview', 'limits'];

const [verdict, keyWindow] = [new Verdict(), new KeyWindow()];
const [signIn, content, alert] = [find('sign-in', HTMLFormElement), find('content', HTMLElement), find('alert', HTMLElement)];
/** When each view got its figures. @type {Map<HTMLElement, Date>} */
const answered = new Map();
let shown = arrive();
/** Counts the calls of `run`. Only the last one goes on. */
let runs = 0;

/**
 * @param {HTMLElement} view
 * @param {boolean} all
 */
async function look(view, all) {
  const paths = ['v1/cluster', `v1/history?n=${CHARTED.includes(view.id) ? PLACES : PRESENT}`, 'v1/doctor'];
  const [cluster, history, found] = await Promise.all(paths.map(get));
  let isPartial = false;
  try {
    await Promise.all((VIEWS[view.id] ?? []).map((part) => part.look({ cluster, history, all })));
  } catch (error) {
    if (!(error instanceof JoiningError)) {
      throw error;
    }
    isPartial = true;
  }
  verdict.take(found, history, cluster);
  showFacts(cluster);
  answered.set(view, new Date());
  view.removeAttribute('aria-busy');
  return { node: /** @type {Cluster} */ (cluster).node, isPartial };
}

/**
 * @param {string} node
 * @param {boolean} isPartial whether the node has yet to learn what the view shows
 */
function succeed(node, isPartial) {
  document.title = `${document.querySelector('nav [aria-current]')?.textContent} · ${node} · spillgate`;
  say(alert, isPartial ? 'This node is joining its cluster. Limits, keys and leases are shown once it has joined.' : '');
  content.classList.remove('old');
  if (content.hidden) {
    content.hidden = false;
    namedElement()?.scrollIntoView();
    keyWindow.show(namedKey());
  }
}

/** @param {unknown} error */
function fail(error) {
  const reason = error instanceof Error ? visible(error.message) : '';
  const then = answered.get(shown)?.toLocaleTimeString();
  say(alert, `This node does not respond (${reason}).${then ? ` What you see is of ${then}.` : ''}`);
  content.classList.add('old');
}

/** @param {TokenError} error */
function askForToken(error) {
  say(find('token-error', HTMLElement), error.message);
  say(alert, '');
  keyWindow.show(null);
  signIn.hidden = false;
  content.hidden = true;
  find('token', HTMLInputElement).focus();
}

/**
 * A hidden page asks for nothing, and a node that takes long to answer is asked less often.
 * @param {number} took how long the last answers took
 */
async function pause(took) {
  await new Promise((resolve) => setTimeout(resolve, Math.max(EVERY_MS, Math.min(5 * took, 5 * EVERY_MS))));
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener('visibilitychange', resolve, { once: true }));
  }
}

/** Renews the view until another one is shown, or the node wants a token. */
async function run() {
  const mine = ++runs;
  let round = 0;
  while (mine === runs) {
    const began = performance.now();
    try {
      const { node, isPartial } = await look(shown, round % SELDOM === 0);
      round = isPartial ? 0 : round + 1;
      if (mine === runs) {
        succeed(node, isPartial);
      }
    } catch (error) {
      if (mine !== runs) {
        return;
      }
      if (error instanceof TokenError) {
        askForToken(error);
        return;
      }
      fail(error);
    }
    await pause(performance.now() - began);
  }
}

function showView() {
  for (const id of Object.keys(VIEWS)) {
    find(id, HTMLElement).hidden = id !== shown.id;
    const link = document.querySelector(`nav [href="#${id}"]`);
    if (id === shown.id) {
      link?.setAttribute('aria-current', 'page');
    } else {
      link?.removeAttribute('aria-current');
    }
  }
  shown.setAttribute('aria-busy', 'true');
  if (signIn.hidden) {
    void run();
  }
}

addEventListener('hashchange', () => {
  const before = shown;
  shown = arrive();
  keyWindow.show(content.hidden ? null : namedKey());
  if (shown !== before) {
    showView();
    shown.focus({ preventScroll: true });
    (namedElement() ?? shown).scrollIntoView();
  }
});

signIn.addEventListener('submit', (event) => {
  event.preventDefault();
  const field = find('token', HTMLInputElement);
  // others can't be sent in a header, and are in no token
  token.set(field.value.trim().replace(/[^!-~]/g, '?'));
  field.value = '';
  signIn.hidden = true;
  void run();
});
showView();

/** What the page asks its node for. */

/**
 * Rates a second, one for each interval, oldest first; none if all are 0.
 * @typedef {{ granted: number[], allowed: number[], would_deny: number[], denied: Record<string, number[]>,
 *   unavailable: number[] }} Series
 */
/** @typedef {{ name: string, keys: number, key_left_age_ms: number | null, cluster: Series, node: Series }} LimitHistory */
/** @typedef {{ node: string, granted: number, allowed: number, denied: number, unavailable: number }} NodeRates */
/** @typedef {{ interval_ms: number, reporting: number[], nodes: NodeRates[], limits: LimitHistory[] }} History */
/**
 * @typedef {{ node: string, self: boolean, state: string, address: string | null, round_trip_ms: number | null,
 *   news_age_ms: number | null, clock_offset_ms: number | null, unreached: string | null, differing_limits: string[] }} Member
 */
/** @typedef {{ check: string, cause: string, remedy: string }} Finding */
/** @typedef {{ findings: Finding[], fine: string[] }} Findings */
/**
 * @typedef {{ cluster: string | null, node: string, version: string, uptime_ms: number, state: string, mode: string,
 *   redis: { address: string } | null, memcached?: unknown[], members: Member[],
 *   health: { disk_error: string | null, files_set_aside: string[], members_away: string[] } }} Cluster
 */
/**
 * @typedef {{ name: string, algorithm: string, rate: string, capacity: number, window_ms: number, accuracy: string, enforce: boolean,
 *   history?: number, plans?: unknown[], overrides?: unknown[], changed_at: string | null, changed_by: string | null }} Limit
 */
/**
 * @typedef {{ lease: string, limit: string, key: string, cost: number, holder: string | null, node: string, age_ms: number,
 *   expires_in_ms: number }} Lease
 */
/** @typedef {{ limit: string, key: string, until: string, ends_in_ms: number, network?: true, automatic?: boolean, step?: number }} Ban */
/**
 * @typedef {{ limit: string, key: string, denied: number, demand?: number, waiting?: number, longest_wait_ms?: number,
 *   secret?: boolean }} TopKey
 */
/**
 * @typedef {{ limit: string, key: string, reason: string, dry_run: boolean, count: number, last: string, node: string,
 *   address: string | null, method: string | null, path: string | null }} DenialRow
 */
/** @typedef {{ nodes: { node: string, since: string }[], missing: string[], left?: string[], this_node_only: boolean }} Coverage */
/** @typedef {{ denials: DenialRow[], truncated: boolean, most_denied: TopKey[], omitted: number } & Coverage} Denials */
/**
 * @typedef {{ at: string, node: string, action: string, limit: string | null, key: string | null, keys: number | null,
 *   before: string | null, after: string | null, used: number | null, by: string }} ChangeRow
 */
/** @typedef {{ changes: ChangeRow[], truncated: boolean } & Coverage} ChangeList */
/** @typedef {{ name: string, requests: number, percent: number }} BusyClient */
/** @typedef {{ name: string, rate: string, allowed: number, denied: number, would_deny: number }} InlineLimit */
/** @typedef {{ limits: { limit: string, counted: number, status?: (number | string)[], checked?: number }[], requests: { total: number, exempt: number, errors: number } }} Rule */
/** @typedef {{ limit: string, inline: boolean }} OffLimit */
/** @typedef {{ node: string, granted: number, denied: number, span_ms: number, lower_bounds: boolean }} NodeUse */
/** @typedef {{ nodes: NodeUse[], missing: string[], left?: string[], this_node_only: boolean, unseen: boolean }} RecentUse */
/**
 * @typedef {{ limit: string, key: string, algorithm: string, accuracy: string, rate: string, capacity: number, level: number,
 *   weight: number | null, allowance: number | null, last_denied: string | null,
 *   last_denied_age_ms?: number | null, replicas: unknown[], recent: RecentUse,
 *   plan: string | null, used: number, resets_at: string | null, banned_until: string | null, waiting: number,
 *   warnings?: { detail: string }[] }} Key
 */
/**
 * @typedef {{ key: string, plan: string | null, starts_at: string, ends_at: string, used: number, capacity: number | null,
 *   extra: number, included: number | null, overage: number, final: boolean }} UsageRow
 */
/** @typedef {{ usage: UsageRow[], next: string | null, unnamed_keys: number, forgotten_tokens: number }} UsagePage */
/** @typedef {{ from: string, plan?: string, rate?: string, burst?: number, concurrency?: number }} ScheduledChange */
/**
 * @typedef {{ limit: string, plan: string | null, used: number, capacity: number | null, remaining: number | null,
 *   included: number | null, resets_at: string | null }} CustomerLimit
 */
/** @typedef {{ plan: string | null, expires_at: string | null, scheduled: ScheduledChange | null, limits: CustomerLimit[] }} Customer */

/**
 * What each round asks for anyway. With `all`, a view also asks for what changes seldom, or takes the node longer.
 * @typedef {{ cluster: Cluster, history: History, all: boolean }} Update
 */
/** @typedef {{ look(update: Update): Promise<void> | void }} View */

/** The most rows of a list that the page asks for. */
export const ROWS = 100;
const TOKEN = 'spillgate-token';
const TIMEOUT_MS = 10_000;
const EVERY_MS = 2000;

/** The node wants a token, or another one. */
export class TokenError extends Error {}

/** The node is joining its cluster, and can't answer yet. */
export class JoiningError extends Error {}

/** No response of the node has arrived. */
export class UnreachableError extends Error {
  /** @param {string} cause in a sentence */
  constructor(cause) {
    super(`This node does not respond at ${location.host}. ${cause} The page keeps trying.`);
  }
}

/** The token for this tab's requests, until it is closed. */
export const token = {
  /** @param {string} text */
  set(text) {
    sessionStorage.setItem(TOKEN, text);
  },
};

/**
 * A response with its whole body. Browsers don't tell a page why there is none, and each has its own words for that.
 * @param {string} path
 * @param {Record<string, string>} headers
 */
async function receive(path, headers) {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  try {
    const response = await fetch(path, { headers, signal });
    return { response, text: await response.text() };
  } catch {
    throw new UnreachableError(signal.aborted
      ? `Nothing came for ${TIMEOUT_MS / 1000} s, so it hangs or the network is down.`
      : 'It is stopped, or the network or tunnel to it is down.');
  }
}

/** @param {string} text */
function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

/**
 * The JSON at a path of the node.
 * @param {string} path relative, so that the page also works below a proxy's path
 * @returns {Promise<any>}
 */
export async function get(path) {
  const known = sessionStorage.getItem(TOKEN);
  /** @type {Record<string, string>} */
  const headers = known === null ? {} : { authorization: `Bearer ${known}` };
  const { response, text } = await receive(path, headers);
  const answer = parsed(text);

  if (response.status === 401) {
    throw new TokenError(known === null ? '' : 'This node does not know this access token.');
  }
  if (response.status === 403 && known !== null) {
    throw new TokenError('This access token may not read. Use the one of read_token_file.');
  }
  // each error of a node has a detail
  if (answer === null || (!response.ok && !answer.detail)) {
    throw new UnreachableError(`Another server, such as a proxy, responds with status ${response.status}.`);
  }
  if (!response.ok) {
    throw response.status === 503 ? new JoiningError(answer.detail) : new Error(answer.detail);
  }
  return answer;
}

/**
 * Waits for the next round. A hidden page asks for nothing, and a node that takes long to answer is asked less often.
 * @param {number} took how long the last answers took
 */
export async function pause(took) {
  await new Promise((resolve) => setTimeout(resolve, Math.max(EVERY_MS, Math.min(5 * took, 5 * EVERY_MS))));
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener('visibilitychange', resolve, { once: true }));
  }
}

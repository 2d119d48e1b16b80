// Asks a remote spillgate whether to allow a request. Cloudflare, Fastly and AWS run this file unchanged.

/**
 * @typedef {object} Settings
 * @property {string} SPILLGATE_URL such as https://limits.example.com
 * @property {string} SPILLGATE_TOKEN the content of the daemon's token file
 * @property {string} SPILLGATE_LIMIT the name of a configured limit
 * @property {string} [SPILLGATE_KEY_HEADER] identifies clients by this header, or by address if it is missing
 * @property {string} [SPILLGATE_TIMEOUT] milliseconds, 500 by default
 * @property {string} [SPILLGATE_UNAVAILABLE] what happens while spillgate can't decide: "allow" (default) or "deny"
 */

/**
 * @param {Settings} settings
 * @param {string | null | undefined} header the value of the header that the settings name
 * @param {string} address the client's address
 * @param {object} options more options for `fetch`, such as a signal that aborts it
 * @returns {Promise<{ allowed: boolean, headers: Record<string, string> }>} the decision, and headers for the response
 */
export async function check(settings, header, address, options) {
  try {
    const key = header ? await text(header) : network(address);
    // values that were pasted or read from a file often end with a newline
    const url = settings.SPILLGATE_URL.trim().replace(/\/+$/, '');
    const response = await fetch(`${url.includes('://') ? '' : 'https://'}${url}/v1/check`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', authorization: `Bearer ${settings.SPILLGATE_TOKEN?.trim().split(/\s/)[0]}` },
      body: JSON.stringify({ limit: settings.SPILLGATE_LIMIT.trim(), key }),
      ...options,
    });
    if (response.status !== 200) throw new Error(`status ${response.status}: ${await response.text()}`);
    const { allowed } = await response.json();
    const names = ['ratelimit', 'ratelimit-policy', 'retry-after'].filter((name) => response.headers.has(name));
    return { allowed, headers: Object.fromEntries(names.map((name) => [name, response.headers.get(name) ?? ''])) };
  } catch (error) {
    return undecided(settings, error);
  }
}

/**
 * Logs why spillgate did not decide, and decides as the settings say.
 * @param {Settings} settings
 * @param {unknown} cause
 */
export function undecided(settings, cause) {
  console.error(`spillgate did not decide: ${cause}`);
  return { allowed: settings.SPILLGATE_UNAVAILABLE?.trim().toLowerCase() !== 'deny', headers: {} };
}

/** The name of the header to count by, in lower case. @param {Settings} settings */
export function keyHeader(settings) {
  return settings.SPILLGATE_KEY_HEADER?.trim().toLowerCase();
}

/** The milliseconds to wait for spillgate. The setting may have the unit `ms` or `s`. @param {Settings} settings */
export function timeout({ SPILLGATE_TIMEOUT: setting }) {
  const [, number, unit] = /^([\d.]+) *(ms|s)?$/.exec(String(setting).trim()) ?? [];
  const millis = Math.ceil(Number(number) * (unit === 's' ? 1000 : 1));
  if (millis > 0) return millis;
  if (setting) console.error(`SPILLGATE_TIMEOUT ${JSON.stringify(setting)} must be a number of milliseconds; using 500`);
  return 500;
}

// The keys have the same form as those of spillgate's own rules for gateways.

/** A value from the client, quoted if it looks like an address, and hashed if it is long. @param {string} value */
async function text(value) {
  // spillgate would also refuse half of a surrogate pair
  if (value.length > 300 || /\p{Surrogate}/u.test(value)) {
    const digest = await crypto.subtle.digest('SHA-256', new TextEncoder().encode(value));
    return Array.from(new Uint8Array(digest), (byte) => byte.toString(16).padStart(2, '0')).join('');
  }
  return /["|]|^[\da-f.:/]*[.:][\da-f.:/]*$/i.test(value) ? `"${value.replace(/[\\"]/g, '\\$&')}"` : value;
}

/** The beginnings of IPv6 addresses that end with one of IPv4: from a listener for both, and from NAT64. */
const WITH_IPV4 = /^(0:0:0:0:0:ffff|64:ff9b:0:0:0:0):/;

/** The address, or the /64 of an IPv6 address, because one client has all of that. @param {string} address */
function network(address) {
  if (!address.includes(':')) return address || 'unknown';
  const shortest = new URL(`http://[${address}]`).hostname.slice(1, -1);
  const [head = [], tail = []] = shortest.split('::').map((part) => part.split(':').filter(Boolean));
  const groups = [...head, ...Array(8 - head.length - tail.length).fill('0'), ...tail];
  if (WITH_IPV4.test(groups.join(':'))) {
    return groups.slice(6).map((group) => parseInt(group, 16)).flatMap((bytes) => [bytes >> 8, bytes & 255]).join('.');
  }
  // in NAT64's addresses for local use, the place of the IPv4 address varies
  if (shortest.startsWith('64:ff9b:1:')) return shortest;
  return `${groups.slice(0, 4).join(':').replace(/(:?\b0)+$/, '')}::/64`;
}

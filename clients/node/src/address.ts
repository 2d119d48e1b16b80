import { isIPv6 } from 'node:net';

/** The beginnings of IPv6 addresses that end with one of IPv4: from a listener for both, and from NAT64. */
const WITH_IPV4 = /^(0:0:0:0:0:ffff|64:ff9b:0:0:0:0):/;
/** The beginning of NAT64's addresses for local use, where the place of the IPv4 address varies. */
const LOCAL_NAT64 = '64:ff9b:1:';

/**
 * Returns the key for a client's address, as the gateways spell it. For IPv6, it is the /64 network, because one client
 * has a whole one. Any other text stays as it is, and a missing address is the empty key.
 */
export function addressKey(address: string | null | undefined): string {
  const withoutZone = address?.split('%')[0] ?? '';
  if (!isIPv6(withoutZone)) return address ?? '';

  const usual = shortest(withoutZone);
  if (usual.startsWith(LOCAL_NAT64)) return usual;

  const groups = groupsOf(usual);
  if (!WITH_IPV4.test(groups.join(':'))) return `${shortest(`${groups.slice(0, 4).join(':')}::`)}/64`;

  const halves = groups.slice(6).map((group) => parseInt(group, 16));
  return halves.flatMap((half) => [half >> 8, half & 255]).join('.');
}

/** The usual form of an IPv6 address. It has only hexadecimal groups. */
function shortest(address: string): string {
  return new URL(`http://[${address}]`).hostname.slice(1, -1);
}

/** The eight groups of an address in the usual form. */
function groupsOf(address: string): string[] {
  const [head = [], tail = []] = address.split('::').map((part) => part.split(':').filter(Boolean));
  const zeros = Array<string>(8 - head.length - tail.length).fill('0');
  return [...head, ...zeros, ...tail];
}

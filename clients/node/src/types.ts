import type { SpillgateError } from './errors.js';

/** The name of a configured limit, or your own rule. */
export type Limit = string | Rule;

/** Who is counted. A number is the same key as its text. */
export type Key = string | number | bigint;

/** A limit that the caller defines. */
export interface Rule {
  name: string;
  rate: string;
  burst?: number;
  algorithm?: string;
  accuracy?: string;
  /** For a calendar window: a name like `Europe/Berlin`. */
  timezone?: string;
  /** For a calendar window: the local time at which any one period starts. */
  starts?: string;
  /** Bans a key for a time like `15m` after so many denials. */
  ban?: { after: number; for: string };
}

/** How exactly a cluster keeps the limit of a store; `bounded` by default. */
export type Accuracy = 'strict' | 'bounded' | 'gossip';

export interface Options {
  /** How many tokens the request takes; 1 by default. 0 takes none and only shows the state. */
  cost?: number;
  /** How long the request may wait for tokens, in milliseconds; 0 by default. */
  wait_ms?: number;
  priority?: string;
  /** One of the limit's plans. */
  plan?: string;
}

export interface BatchOptions {
  /** Makes the call safe to repeat, at any node. An allowed check counts once in calls with the same text. */
  idempotency_key?: string;
}

export interface CheckOptions extends Options, BatchOptions {}

/** The options of a charge or a refund. */
export interface ChangeOptions extends Pick<Options, 'plan'> {
  /** Makes the call safe to repeat, at any node. Calls with the same text count once. */
  idempotency_key?: string;
}

export interface Check extends Options {
  limit: Limit;
  key: Key;
}

/**
 * `unavailable`: no daemon responded and the client decided, or the node stopped while the request waited.
 * A later daemon may have more reasons.
 */
export type Reason = 'over_limit' | 'banned' | 'too_large' | 'unconfirmed' | 'partition' | 'unavailable' | (string & {});

/** The daemon's response, as docs/reference/http-api.md describes it. */
export interface Decision {
  allowed: boolean;
  limit: string;
  key: string;
  cost: number;
  capacity: number;
  remaining: number;
  /** When to repeat a denied request; null if it can never be granted. */
  retry_after_ms: number | null;
  reset_after_ms: number;
  delay_ms: number;
  /** Why the request was denied. */
  reason: Reason | null;
  /** Present if the limit is a dry run, or is switched off. */
  dry_run?: true;
  /** The limit's window, unless that is a whole number of seconds. */
  window_ms?: number;
  /** Present if the node stopped while the request waited, and no other node has decided it. */
  taken?: false;
}

/** The response to `count`. */
export interface Counted extends Decision {
  /** The key's count after this request. It can exceed `capacity`. */
  used: number;
  /** Present if the request is denied although its key has the tokens. Its cost is not counted then. */
  counted?: false;
}

export interface Refund {
  limit: string;
  key: string;
  refunded: number;
  capacity: number;
  remaining: number;
}

/** What a key has used at all nodes. Times are in the form of RFC 3339. */
export interface Usage {
  limit: string;
  key: string;
  plan: string | null;
  rate: string;
  capacity: number;
  used: number;
  resets_at: string | null;
  banned_until: string | null;
}

/** What a key has used in one period of a metered limit, as docs/reference/routes.md describes it. */
export interface UsageRow {
  key: string;
  plan: string | null;
  starts_at: string;
  ends_at: string;
  used: number;
  /** Without `extra`; null if the key is unlimited. */
  capacity: number | null;
  extra: number;
  /** Whether the period has ended, and `used` can't change any more. */
  final: boolean;
  /** The tokens that are no overage, with `extra`; null if they are unlimited. An older node lacks this and the next two. */
  included?: number | null;
  /** The used tokens beyond `included`. */
  overage?: number;
  /** What the key has used under each stored plan, the oldest first. */
  plans?: PlanUsage[];
}

/** What a key has used in one period while it had one plan. */
export interface PlanUsage {
  plan: string | null;
  from: string;
  used: number;
}

/** Which rows `listUsage` returns. */
export interface UsageQuery {
  /** `current` by default. `previous` has each key's previous period. */
  period?: 'current' | 'previous' | 'all';
  /** Only keys that have used at least this much of their included tokens, like 80. */
  min_percent?: number;
  ended_after?: string | Date;
  ended_before?: string | Date;
  /** The largest numbers come first. The node reads all keys for each sorted page, so leave this out to get all rows. */
  sort?: 'key' | 'used' | 'percent';
  /** Lists the rows that the node has, even if usage is missing or not final. */
  allow_incomplete?: boolean;
  /** Lists the rows that are left, even if some of the selected ones have expired. */
  allow_expired?: boolean;
}

/** The least that a key has used in its running period. */
export interface NewUsage {
  key: Key;
  used: number;
  /** For a key whose requests name their plan. */
  plan?: string | null;
}

/** The response to `raiseUsages`. */
export interface UsageRaised {
  raised: number;
  /** How many of the keys had used as much already. */
  unchanged: number;
}

/** What a change has done that may not be meant. */
export interface Warning {
  type: string;
  detail: string;
  /** In a list: the first item that causes it, and how many do. */
  index?: number;
  items?: number;
}

/** The settings of one key, as docs/reference/routes.md describes them. */
export interface Settings {
  plan?: string;
  rate?: string;
  burst?: number;
  concurrency?: number;
  timezone?: string;
  starts?: string;
  expires_at?: string;
  scheduled?: ScheduledChange;
}

/** The plan, or the rate, that a key gets at a later time. Without either, it then has the limit's own rate. */
export interface ScheduledChange extends Pick<Settings, 'plan' | 'rate' | 'burst' | 'concurrency'> {
  from: string;
}

/** The settings that `updateKey` changes. `null` removes one. */
export type SettingChanges = { [Name in keyof Settings]: Settings[Name] | null } & {
  /** When the plan or the rate takes effect: a time in the form of RFC 3339, or `period-end`. */
  from?: string;
};

/** What `updateCustomer` changes. `null` removes a setting. `starts: 'now'` ends the running period. */
export type CustomerChanges = Pick<SettingChanges, 'plan' | 'timezone' | 'starts' | 'expires_at' | 'from'>;

/** A key under all limits that have plans, as docs/reference/routes.md describes it. */
export interface Customer {
  key: string;
  plan: string | null;
  timezone: string | null;
  starts: string | null;
  expires_at: string | null;
  /** The change that waits for its time. At the end of a trial, that is the return to the former plan. */
  scheduled: ScheduledChange | null;
  limits: CustomerLimit[];
}

/** What a customer has under one limit, at all nodes. */
export interface CustomerLimit {
  limit: string;
  plan: string | null;
  rate: string;
  /** With a top-up; null if the rate is unlimited. */
  capacity: number | null;
  used: number;
  remaining: number | null;
  /** The tokens that are no overage; null if they are unlimited, or if the limit is not metered. */
  included: number | null;
  resets_at: string | null;
}

export interface KeySettings extends Settings {
  key: string;
}

/** The response to `setKeys`. */
export interface KeysSet {
  set: number;
  /** How many of the keys had no settings before. */
  new: number;
  /** How many more keys can have settings. */
  room: number;
  /** Whether the change is on the node's disk. Absent in a dry run. */
  persistent?: boolean;
  /** The keys that keep a scheduled change which their items don't name. */
  temporary?: string[];
  warnings?: Warning[];
}

export interface Ban {
  limit: string;
  /** Whether requests define the limit. */
  inline: boolean;
  key: string;
  until: string;
  ends_in_ms: number;
}

export interface LeaseOptions extends Options {
  /** The life without a renewal, in milliseconds; by default and at most the limit's `lease_ttl`. */
  ttl_ms?: number;
  /** Makes the call safe to repeat, at any node. Calls with the same text get the same lease. */
  idempotency_key?: string;
  /** A label that shows who holds the lease. */
  holder?: string;
  /** Under a rate: what happens to the estimate if the lease is never settled; `keep` by default. */
  on_expiry?: 'keep' | 'refund';
  /** Ends the wait for the lease. Afterwards, it aborts the lease's own `signal`. */
  signal?: AbortSignal;
}

/** `http://host:port`, `https://host` or `unix:/path/to/socket`, or several of them in order of preference. */
export type Address = string | URL | readonly (string | URL)[];

export type Unavailable = 'allow' | 'deny' | 'error' | 'local';

export interface ClientOptions {
  /** By default `SPILLGATE_URLS`, `SPILLGATE_URL` or `http://127.0.0.1:8470`. */
  url?: Address;
  /** A text like `shop:` before each key, so that applications with the same limits count apart. Results lack it. */
  prefix?: string;
  /** The bearer token. Of several lines, the first is sent. The default addresses get `SPILLGATE_TOKEN` otherwise. */
  token?: string;
  /** For `https://`: the authorities to trust instead of Node's, and a client certificate, as the contents of PEM files. */
  tls?: { ca?: string | Uint8Array; cert?: string | Uint8Array; key?: string | Uint8Array; servername?: string };
  /** How long the daemon may be silent, in milliseconds; 100 by default. `wait_ms` is added to this. */
  timeout?: number;
  /** The result of a check if no daemon responds in time: counted in this process (default), allowed, denied, or a SpillgateError. */
  unavailable?: Unavailable;
  /** Called for each call that `unavailableCount` counts, with the cause. */
  onUnavailable?: (error: SpillgateError) => unknown;
}

// The faults that the Node client, the Lua plugins and the hosted programs must all go through under load.
import { daemon, until } from './daemon.mjs';

/** The client's timeout in milliseconds. If each request waited for it, a phase would last longer than `until` allows. */
export const TIMEOUT = 2000;
/** A limit that denies nothing. */
export const LIMIT = ['--limit', 'api=1000000000/d:1000000000'];
const CALLERS = 8;
const STREAK = 200;

/**
 * Stops, wakes, kills and restarts a daemon that was started with `args`, while callers repeat `isDecided`. That returns
 * whether the daemon has decided its request. Returns how many requests it has not decided.
 */
export async function outages(t, spillgate, args, isDecided) {
  let [isOver, last, streak, undecided] = [false, undefined, 0, 0];
  const callers = Promise.all(Array.from({ length: CALLERS }, async () => {
    while (!isOver) {
      const result = await isDecided();
      [last, streak] = [result, result === last ? streak + 1 : 1];
      if (!result) undecided++;
    }
  }));
  const phase = (what, expected) => Promise.race([callers, until(what, () => last === expected && streak >= STREAK)]);
  try {
    await phase('the daemon decides', true);
    await spillgate.hang();
    await phase('requests no longer wait for a daemon that hangs', false);
    spillgate.wake();
    await phase('the daemon decides after it has hung', true);
    await spillgate.die();
    await phase('requests go on without the daemon', false);
    await daemon(t, ...args, '--http', new URL(spillgate.url).host);
    await phase('the new daemon decides', true);
  } finally {
    isOver = true;
  }
  await callers;
  return undecided;
}

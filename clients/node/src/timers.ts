// The timers that were real when this module was loaded. An application's test may fake them later, and must not stop a check.
import timers from 'node:timers';
import promises from 'node:timers/promises';

export const { clearInterval, setInterval } = timers;

/** Waits for the end of this turn of the event loop. Unlike `setImmediate`, this works even if a test has faked it before. */
export const turn = (): Promise<void> => promises.scheduler.yield();

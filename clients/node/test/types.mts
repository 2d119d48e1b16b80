// Checks the package's types as a program in TypeScript uses them. This file is compiled, but never run.
import rateLimitOfFastify from '@fastify/rate-limit';
import { ThrottlerModule } from '@nestjs/throttler';
import { rateLimit } from 'express-rate-limit';
import createApp, { type Request } from 'express';
import Fastify from 'fastify';
import { Client, type Decision } from 'spillgate';
import { holdLease, SpillgateStore } from 'spillgate/express';
import { spillgateStore } from 'spillgate/fastify';
import { RateLimiterSpillgate } from 'spillgate/flexible';
import { SpillgateStorage } from 'spillgate/nestjs';

const decision: Decision = await new Client({ unavailable: 'deny' }).check('api', 'user:42', { cost: 2 });
export const seconds: number = Math.ceil((decision.retry_after_ms ?? 0) / 1000);
export const express = rateLimit({ limit: 100, store: new SpillgateStore({ name: 'web' }) });
export const fastify = Fastify().register(rateLimitOfFastify, { max: 100, store: spillgateStore() });
export const consumed: number = (await new RateLimiterSpillgate({ points: 100, duration: 60 }).consume('user:42')).consumedPoints;
export const nestjs = ThrottlerModule.forRoot({ throttlers: [{ ttl: 60_000, limit: 100 }], storage: new SpillgateStorage() });
export const blocking = new RateLimiterSpillgate({ points: 5, duration: 60, blockDuration: 900, accuracy: 'strict' });
export const strict = [new SpillgateStore({ accuracy: 'strict' }), new SpillgateStorage({ accuracy: { login: 'strict' } })];
Fastify().post('/login', { config: { rateLimit: { max: 5, accuracy: 'strict' } } }, () => 'ok');

const client = new Client();
export const result: string = await client.withLease('jobs', 'acme', { wait_ms: 5000 }, (lease) => lease.decision.key);
export const isBanned: boolean = (await client.check('api', 'ann', { plan: 'gold' })).reason === 'banned';
export const byNumber: Decision = await client.check('api', 42);
export const missed: number = client.unavailableCount + spillgateStore({ onUnavailable: (error) => error.message }).unavailableCount;
for await (const row of client.listUsage('monthly', { ended_after: new Date() })) await client.raiseUsages('copy', [row]);
export const next: string | undefined = (await client.updateCustomer('acme', { plan: 'free', from: 'period-end', expires_at: null })).scheduled?.plan;
export const left: (number | null)[] = (await client.getCustomer(42)).limits.map(({ remaining }) => remaining);
await client.updateKey('monthly', 'acme', { plan: 'free', from: 'period-end', scheduled: null });
await client.check('api', 'ann', { idempotency_key: 'job' });
await client.checks([{ limit: 'api', key: 'ann' }], 'all', { idempotency_key: 'job' });
await using lease = await client.lease('tokens', 'acme', { cost: 4000 });
await lease.settle(1200);
createApp().use(holdLease(client, (request: Request) => ({ limit: 'streams', key: request.get('x-customer') ?? '' })));

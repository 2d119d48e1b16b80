// A Cloudflare Worker in front of an origin. It passes on the requests that spillgate allows.
import { check, keyHeader, timeout } from './spillgate.js';

export default {
  /** @param {Request} request @param {import('./spillgate.js').Settings} env */
  async fetch(request, env) {
    const name = keyHeader(env);
    const header = name && request.headers.get(name);
    const signal = AbortSignal.timeout(timeout(env));
    const { allowed, headers } = await check(env, header, request.headers.get('cf-connecting-ip') ?? '', { signal });
    const answer = allowed ? await fetch(request) : new Response('Too many requests\n', { status: 429 });
    const response = new Response(answer.body, answer);
    for (const [field, value] of Object.entries(headers)) response.headers.set(field, value);
    return response;
  },
};

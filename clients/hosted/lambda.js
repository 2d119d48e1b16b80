// A Lambda authorizer for Amazon API Gateway: REST APIs (type REQUEST) and HTTP APIs (simple responses).
import { check, keyHeader } from './spillgate.js';

const settings = /** @type {import('./spillgate.js').Settings} */ (/** @type {unknown} */ (process.env));

/**
 * The policy for a REST API. It has no `Allow`, which would admit callers that the API's resource policy does not.
 * For an allowed request, it denies only a method that no request has. The resource policy then decides alone.
 * @param {string} arn the request's @param {boolean} allowed
 */
function policy(arn, allowed) {
  const stage = arn.split('/', 2).join('/');
  const statement = { Action: 'execute-api:Invoke', Effect: 'Deny', Resource: allowed ? `${stage}/NONE/` : `${stage}/*` };
  return { Version: '2012-10-17', Statement: [statement] };
}

/** @param {any} event */
export async function handler(event) {
  // in a REST API, `headers` has only the last line of a header
  const all = Object.entries(event.multiValueHeaders ?? event.headers ?? {});
  const [, lines] = all.find(([name]) => name.toLowerCase() === keyHeader(settings)) ?? [];
  const [header] = [lines].flat();
  const { http, identity } = event.requestContext;
  const { allowed, status, body, headers } = await check(settings, header, (http ?? identity).sourceIp);
  // API Gateway then responds with status 500
  if (status === 500) throw new Error(body);

  const context = { retryAfter: headers['retry-after'] ?? '' };
  if (event.version === '2.0') return { isAuthorized: allowed, context };
  return { principalId: 'spillgate', policyDocument: policy(event.methodArn, allowed), context };
}

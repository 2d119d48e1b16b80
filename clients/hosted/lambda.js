// A Lambda authorizer for Amazon API Gateway: REST APIs (type REQUEST) and HTTP APIs (simple responses).
import { check, keyHeader } from './spillgate.js';

const settings = /** @type {import('./spillgate.js').Settings} */ (/** @type {unknown} */ (process.env));

/** The request's ARN, or that of its whole stage if it is longer than a policy allows. @param {string} arn */
function resource(arn) {
  return new TextEncoder().encode(arn).length <= 512 ? arn : `${arn.split('/', 2).join('/')}/*`;
}

/** @param {any} event */
export async function handler(event) {
  // in a REST API, `headers` has only the last line of a header
  const all = Object.entries(event.multiValueHeaders ?? event.headers ?? {});
  const [, lines] = all.find(([name]) => name.toLowerCase() === keyHeader(settings)) ?? [];
  const [header] = [lines].flat();
  const { http, identity } = event.requestContext;
  const { allowed, headers } = await check(settings, header, (http ?? identity).sourceIp);
  const context = { retryAfter: headers['retry-after'] ?? '0' };
  if (event.version === '2.0') return { isAuthorized: allowed, context };
  const statement = { Action: 'execute-api:Invoke', Effect: allowed ? 'Allow' : 'Deny', Resource: resource(event.methodArn) };
  return { principalId: 'spillgate', policyDocument: { Version: '2012-10-17', Statement: [statement] }, context };
}

// Reads responses in the format of HTTP/1.1. All text here has one character for each byte, except for a finished body.

export interface Response {
  status: number;
  /** The status line and the headers. */
  head: string;
  body: string;
  /** Whether the server handles no further request on this connection. */
  isLast: boolean;
}

const HEAD_BYTES_MAX = 64 << 10;
const STATUS = /^HTTP\/1\.[01] [1-5]\d\d\b/;
const LENGTH = /\r\ncontent-length:[ \t]*(\d+)[ \t]*(?:\r|$)/i;
/** Matches a head that has more to say about its body or its connection than a length. */
const UNUSUAL = /^HTTP\/1\.0|\r\n(?:connection|transfer-encoding):/i;
const CHUNKED = /\r\ntransfer-encoding:[^\r]*chunked/i;
const CLOSES = /^HTTP\/1\.0|\r\nconnection:[^\r]*\bclose\b/i;
const NOT_ASCII = /[\x80-\xff]/;

/** Splits the bytes of one connection into responses. It also reads the forms that only a proxy sends. */
export class Reader {
  #input = '';
  #at = 0;

  get isEmpty(): boolean {
    return this.#at === this.#input.length;
  }

  push(bytes: string): void {
    this.#input = this.#input.slice(this.#at) + bytes;
    this.#at = 0;
  }

  /** Returns the next response if all of it has arrived. Throws if the bytes are no response. */
  next(isClosed: boolean): Response | undefined {
    const input = this.#input;
    if (this.isEmpty) return undefined;
    const headEnd = input.indexOf('\r\n\r\n', this.#at);
    const head = input.slice(this.#at, headEnd < 0 ? undefined : headEnd);
    if (head.length > HEAD_BYTES_MAX) throw new Error('the head of the response is too long');
    if (headEnd < 0 && 'HTTP/1.'.startsWith(head.slice(0, 7))) return undefined;
    if (!STATUS.test(head)) throw new Error(`the response is not HTTP, it begins with ${JSON.stringify(head.slice(0, 40))}`);
    const [status, isUnusual] = [Number(head.slice(9, 12)), UNUSUAL.test(head)];
    const length = status < 200 || status === 204 || status === 304 ? 0 : LENGTH.exec(head)?.[1];
    const isChunked = isUnusual && length !== 0 && CHUNKED.test(head);
    // A body without a length ends with the connection.
    const endsWithConnection = !isChunked && length === undefined;
    if (endsWithConnection && !isClosed) return undefined;
    const start = headEnd + 4;
    const body = isChunked ? this.#takeChunks(start) : this.#take(start, endsWithConnection ? input.length : start + Number(length));
    if (body === undefined) return undefined;
    if (status < 200) return this.next(isClosed);
    const isLast = isUnusual && CLOSES.test(head);
    return { status, head, body: NOT_ASCII.test(body) ? Buffer.from(body, 'latin1').toString() : body, isLast };
  }

  #take(start: number, end: number): string | undefined {
    if (end > this.#input.length) return undefined;
    this.#at = end;
    return this.#input.slice(start, end);
  }

  #takeChunks(start: number): string | undefined {
    let body = '';
    for (let at = start; ;) {
      const lineEnd = this.#input.indexOf('\r\n', at);
      if (lineEnd < 0) return undefined;
      const size = parseInt(this.#input.slice(at, lineEnd), 16);
      if (!(size >= 0)) throw new Error('a chunk of the response has no size');
      if (size === 0) {
        const end = this.#input.indexOf('\r\n\r\n', lineEnd);
        if (end < 0) return undefined;
        this.#at = end + 4;
        return body;
      }
      at = lineEnd + size + 4;
      body += this.#input.slice(lineEnd + 2, at - 2);
    }
  }
}

/** The headers of a response, with their names in lower case. */
export function headers({ head }: Response): Record<string, string> {
  const all: Record<string, string> = {};
  for (const [, name = '', value = ''] of head.matchAll(/\r\n([^:\r]+):([^\r]*)/g)) {
    const key = name.toLowerCase();
    all[key] = Object.hasOwn(all, key) ? `${String(all[key])}, ${value.trim()}` : value.trim();
  }
  return all;
}

<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/**
 * One exchange on a persistent socket, which outlives PHP's request.
 *
 * A fatal error can end that request at any point, and its response must never be read as the next one's. So the
 * socket itself says whether it is idle. The mark is its chunk size, which persists, and which unbuffered reads ignore.
 */
final class Connection
{
    /** PHP's default chunk size. */
    private const FRESH = 8192;
    private const BUSY = 8191;

    /** @var resource|false */
    private mixed $stream = false;
    private readonly float $deadline;
    private readonly int $idleMark;
    private string $buffer = '';
    private array $warnings = [];
    private bool $hasWritten = false;

    public function __construct(
        private readonly string $socket,
        private readonly array $context,
        private readonly float $timeout,
        int $epoch,
    ) {
        $this->deadline = hrtime(true) / 1e9 + $timeout;
        $this->idleMark = self::FRESH + 1 + (crc32(getmypid() . ":$epoch") & 0xfffffff);
    }

    /** @param \Closure(): Response $read */
    public function exchange(#[\SensitiveParameter] string $request, \Closure $read): Response
    {
        // The application's handler may turn warnings into exceptions, even those after an @.
        set_error_handler(fn (int $level, string $message) => $this->warnings[] = $message);
        $isReusable = false;
        try {
            $this->open();
            $this->write($request);
            $response = $read();
            $isReusable = $response->keepsConnection && $this->buffer === '';
            return $response;
        } finally {
            if ($isReusable) {
                stream_set_chunk_size($this->stream, $this->idleMark);
            } elseif ($this->stream) {
                fclose($this->stream);
            }
            restore_error_handler();
        }
    }

    /** Returns the bytes before a delimiter, and drops that. */
    public function readUntil(string $delimiter): string
    {
        while (!str_contains($this->buffer, $delimiter)) {
            $this->receive();
        }

        [$text, $this->buffer] = explode($delimiter, $this->buffer, 2);
        return $text;
    }

    public function read(int $length): string
    {
        while (strlen($this->buffer) < $length) {
            $this->receive();
        }

        $text = substr($this->buffer, 0, $length);
        $this->buffer = substr($this->buffer, $length);
        return $text;
    }

    /** Reads until the server closes the connection. */
    public function readRest(): string
    {
        $this->limitWait();
        $rest = $this->buffer . stream_get_contents($this->stream, 65536);
        if ($this->secondsLeft() < 0.001) {
            $this->fail('timeout');
        }
        return $rest;
    }

    public function fail(string $cause): never
    {
        // PHP rounds a timeout down to milliseconds
        if ($this->secondsLeft() < 0.001) {
            throw new Failure("no response within $this->timeout s", $this->hasWritten, timedOut: true);
        }
        throw new Failure($cause, $this->hasWritten);
    }

    private function open(): void
    {
        // PHP finds a persistent socket by this text, and ignores the path. It replaces one that the node has closed.
        $path = str_starts_with($this->socket, 'unix:') ? '' : '/' . md5(serialize([getmypid(), $this->context]));
        $flags = STREAM_CLIENT_CONNECT | STREAM_CLIENT_PERSISTENT;
        $context = stream_context_create($this->context);

        $this->stream = stream_socket_client($this->socket . $path, $code, $cause, $this->timeout, $flags, $context);
        if (!$this->stream) {
            // only a warning has the cause of a failed handshake
            $this->fail($cause ?: strtr($this->warnings[0] ?? 'the connection failed', "\n", ' '));
        }

        $mark = stream_set_chunk_size($this->stream, self::BUSY);
        if ($mark === self::FRESH) {
            stream_set_read_buffer($this->stream, 0);
        } elseif ($mark !== $this->idleMark || $this->hasInput()) {
            fclose($this->stream);
            $this->open();
        }
    }

    /** A proxy may send a response of its own before it closes an idle connection. */
    private function hasInput(): bool
    {
        $streams = [$this->stream];
        return stream_select($streams, $none, $none, 0) === 1;
    }

    private function write(#[\SensitiveParameter] string $request): void
    {
        $this->limitWait();
        // a node does not act on a part of a request
        $this->hasWritten = fwrite($this->stream, $request) === strlen($request);
        if (!$this->hasWritten) {
            $this->fail('the connection was closed');
        }
    }

    private function receive(): void
    {
        $this->limitWait();
        $bytes = (string) fread($this->stream, 8192);
        if ($bytes === '') {
            $this->fail('the connection was closed');
        }
        $this->buffer .= $bytes;
    }

    private function limitWait(): void
    {
        $microseconds = (int) ($this->secondsLeft() * 1e6);
        if ($microseconds <= 0) {
            $this->fail('timeout');
        }
        stream_set_timeout($this->stream, 0, $microseconds);
    }

    private function secondsLeft(): float
    {
        return $this->deadline - hrtime(true) / 1e9;
    }
}

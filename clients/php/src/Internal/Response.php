<?php

declare(strict_types=1);

namespace Spillgate\Internal;

use Spillgate\RejectedException;

/** An HTTP response, read from a connection. */
final class Response
{
    public readonly int $status;
    public readonly bool $keepsConnection;
    /** Empty if the body is no JSON object. */
    public readonly array $json;
    private readonly string $head;
    private readonly string $body;

    public function __construct(private readonly string $from, Connection $connection)
    {
        $this->head = $connection->readUntil("\r\n\r\n");
        if (!preg_match('~^HTTP/1\.([01]) (\d{3})~', $this->head, $statusLine)) {
            $connection->fail('the response is not HTTP');
        }
        $this->status = (int) $statusLine[2];

        $length = $this->header('Content-Length');
        $this->body = match (true) {
            $length !== null => $connection->read((int) $length),
            $this->header('Transfer-Encoding') !== null => self::readChunks($connection),
            default => $connection->readRest(),
        };
        $this->keepsConnection = $statusLine[1] === '1' && strcasecmp($this->header('Connection') ?? '', 'close') !== 0;

        $json = json_decode($this->body, true);
        $this->json = is_array($json) ? $json : [];
    }

    /** A wrong address can lead to another server. Its 200 must not be read as a decision. */
    public function jsonWith(string $member): array
    {
        if (!isset($this->json[$member])) {
            throw new RejectedException("the response of $this->from is not spillgate's: {$this->excerpt()}");
        }
        return $this->json;
    }

    /** @return array<string, string> */
    public function rateLimitHeaders(): array
    {
        $names = ['RateLimit', 'RateLimit-Policy', 'Retry-After'];
        return array_filter(array_combine($names, array_map($this->header(...), $names)), 'is_string');
    }

    /** Describes a response with an error. */
    public function problem(): string
    {
        $detail = $this->json['detail'] ?? null;
        return "status $this->status: " . (is_string($detail) ? $detail : $this->excerpt());
    }

    private function excerpt(): string
    {
        return json_encode(substr($this->body, 0, 200), JSON_INVALID_UTF8_SUBSTITUTE | JSON_UNESCAPED_SLASHES);
    }

    public function header(string $name): ?string
    {
        return preg_match("/\r\n$name:[ \t]*([^\r]*)/i", $this->head, $match) ? $match[1] : null;
    }

    /** A proxy before the node may send the body in chunks. */
    private static function readChunks(Connection $connection): string
    {
        $body = '';
        do {
            $length = intval($connection->readUntil("\r\n"), 16);
            $body .= $connection->read($length);
            $connection->readUntil("\r\n");
        } while ($length > 0);
        return $body;
    }
}

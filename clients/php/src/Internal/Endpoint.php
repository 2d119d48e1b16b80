<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/** Sends HTTP requests to one address. */
final class Endpoint
{
    private const WEB_ADDRESS = '~^(https?)://(([\w.-]+|\[[\da-f:.]+])(?::(\d{1,5}))?)(/[^?#]*)?$~i';
    private const TLS_OPTIONS = [
        'allow_self_signed', 'alpn_protocols', 'cafile', 'capath', 'capture_peer_cert', 'capture_peer_cert_chain',
        'ciphers', 'crypto_method', 'disable_compression', 'ecdh_curve', 'local_cert', 'local_pk', 'max_proto_version',
        'min_proto_version', 'no_ticket', 'passphrase', 'peer_fingerprint', 'peer_name', 'security_level',
        'SNI_enabled', 'verify_depth', 'verify_peer', 'verify_peer_name',
    ];

    private string $socket;
    private string $host = 'localhost';
    private string $basePath = '';
    private array $context = [];

    /** @param string $name The address, without an access token. */
    public function __construct(
        #[\SensitiveParameter] public readonly string $name,
        #[\SensitiveParameter] private readonly string $token,
        #[\SensitiveParameter] ?array $tls,
    ) {
        $isSecure = stripos($name, 'https://') === 0;
        if ($tls !== null && !$isSecure) {
            $this->reject('must begin with https://, because TLS is set');
        }

        if (preg_match('~^unix:(?://)?(/.+)$~', $name, $parts)) {
            $this->socket = "unix://$parts[1]";
            return;
        }

        if (!preg_match(self::WEB_ADDRESS, $name, $parts, PREG_UNMATCHED_AS_NULL) || $parts[4] > 65535) {
            $this->reject('must be like http://host:port or unix:/path');
        }
        [, , $this->host, $hostName, $port, $basePath] = $parts;
        $this->basePath = $basePath ?? '';
        $this->socket = $isSecure ? "tls://$hostName:" . ($port ?? 443) : "tcp://$hostName:" . ($port ?? 80);

        if ($isSecure) {
            Options::checkNames('tls', array_keys($tls ?? []), self::TLS_OPTIONS);
            self::checkFiles($tls ?? []);
            $this->context['ssl'] = ($tls ?? []) + ['peer_name' => trim($hostName, '[]')];
        }
    }

    /**
     * Connection explains the last parameters.
     *
     * @throws Failure if there is no response, or one with a status of 500 or more
     */
    public function send(
        string $method,
        string $path,
        #[\SensitiveParameter] string $body,
        float $timeout,
        ?int $epoch,
        ?\Closure $onSilence = null,
    ): Response {
        $request = "$method $this->basePath$path HTTP/1.1\r\nHost: $this->host\r\n"
            . ($this->token === '' ? '' : "Authorization: Bearer $this->token\r\n")
            . "Content-Type: application/json\r\nContent-Length: " . strlen($body) . "\r\n\r\n$body";

        $connection = new Connection($this->socket, $this->context, $timeout, $epoch, $onSilence);
        $response = $connection->exchange($request, fn () => new Response($this->name, $connection));

        if ($response->status >= 500) {
            throw new Failure(
                $response->problem(),
                mayHaveCounted: ($response->json['taken'] ?? true) !== false,
                isFromNode: $response->header('Content-Type') === 'application/problem+json',
                status: $response->status,
            );
        }
        return $response;
    }

    /** The default would show the access token, and the passphrase for TLS. */
    public function __debugInfo(): array
    {
        return ['name' => $this->name];
    }

    /** PHP reads them only for a handshake. A wrong path would look like an outage, and switch the limits off. */
    private static function checkFiles(#[\SensitiveParameter] array $tls): void
    {
        // OpenSSL can read files that open_basedir hides from PHP
        if (ini_get('open_basedir')) {
            return;
        }

        foreach (['cafile', 'local_cert', 'local_pk'] as $name) {
            if (isset($tls[$name]) && !is_readable($tls[$name])) {
                throw new \InvalidArgumentException("spillgate: the $name \"$tls[$name]\" is not readable");
            }
        }
    }

    private function reject(string $rule): never
    {
        // A query may have an access token. So may an address that ends early, because its token has a comma.
        $shown = preg_replace('~(://:|[?#]).*~', '$1...', $this->name);
        throw new \InvalidArgumentException("spillgate: the address \"$shown\" $rule");
    }
}

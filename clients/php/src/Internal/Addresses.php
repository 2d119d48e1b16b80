<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/** Reads the addresses and their access token from the options and the environment. */
final class Addresses
{
    private const DEFAULT = 'http://127.0.0.1:8470';

    /** @return non-empty-list<Endpoint> The nodes in order of preference. */
    public static function endpoints(
        #[\SensitiveParameter] string|array|null $given,
        #[\SensitiveParameter] ?string $token,
        #[\SensitiveParameter] ?array $tls,
    ): array {
        $several = self::split(self::environment('SPILLGATE_URLS'));
        $single = self::split(self::environment('SPILLGATE_URL'));
        $addresses = self::split(implode(',', (array) $given)) ?: $several ?: $single ?: [self::DEFAULT];

        $names = [];
        foreach ($addresses as $address) {
            [$names[], $tokenInAddress] = self::splitToken($address);
            $token = $token ?: $tokenInAddress;
        }

        $endpoints = [];
        foreach ($names as $name) {
            $isDefault = in_array($name, [...$several, ...$single, self::DEFAULT], true);
            $text = $token ?: ($isDefault ? self::environment('SPILLGATE_TOKEN') : '');
            $endpoints[] = new Endpoint($name, self::firstToken($text), $tls);
        }
        return $endpoints;
    }

    /** Libraries that load a file .env often leave out `putenv`. */
    private static function environment(string $name): string
    {
        return (string) (getenv($name) ?: $_SERVER[$name] ?? '');
    }

    private static function split(string $list): array
    {
        return array_map(fn ($address) => rtrim($address, '/'), preg_split('/[\s,;]+/', $list, 0, PREG_SPLIT_NO_EMPTY));
    }

    /** Splits "http://:TOKEN@host". An access token may have slashes, so `parse_url` can't find it. */
    private static function splitToken(string $address): array
    {
        $hasToken = preg_match('~^(?!unix:)(\w+://)?(?:[^:]*:)?(.*)@(.*)$~', $address, $parts);
        return $hasToken ? [$parts[1] . $parts[3], rawurldecode($parts[2])] : [$address, ''];
    }

    /** Returns the first line of a token file's text. */
    private static function firstToken(#[\SensitiveParameter] string $text): string
    {
        $token = trim(explode("\n", trim(str_replace("\u{feff}", '', $text)))[0]);
        if (preg_match('/[\x00-\x1f\x7f]/', $token)) {
            throw new \InvalidArgumentException('spillgate: the access token has a control character');
        }
        return $token;
    }
}

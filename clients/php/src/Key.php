<?php

declare(strict_types=1);

namespace Spillgate;

enum Key
{
    /** In place of a key, it lets a request pass a middleware uncounted. */
    case Skip;

    /**
     * Makes a key of a client's address, as spillgate's rules for gateways do. For IPv6, that is the /64, because one
     * client has all of it. A text that is no address stays as it is.
     */
    public static function ofAddress(string $address): string
    {
        // proxies may add quotes, brackets, a zone and a port
        if (!preg_match('/^[\s"]*\[?([\da-f:.]+)(?:[\]%]|[\s"]*$)/i', $address, $parts)) {
            return $address;
        }
        $bytes = inet_pton($parts[1]) ?: inet_pton(preg_replace('/:\d+$/', '', $parts[1]));
        if ($bytes === false) {
            return $address;
        }

        $hex = bin2hex($bytes);
        return match (true) {
            // under NAT64's prefix for local use, the place of the IPv4 address varies
            strlen($bytes) === 4, str_starts_with($hex, '0064ff9b0001') => inet_ntop($bytes),
            // IPv4, from a listener for both or from NAT64
            str_starts_with($hex, '00000000000000000000ffff'),
            str_starts_with($hex, '0064ff9b0000000000000000') => inet_ntop(substr($bytes, 12)),
            default => inet_ntop(str_pad(substr($bytes, 0, 8), 16, "\0")) . '/64',
        };
    }
}

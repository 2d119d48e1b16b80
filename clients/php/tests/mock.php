<?php

declare(strict_types=1);

namespace Spillgate\Tests;

// Responds to each call with a fixed text, to /readyz with another, and to a repeated check with 404. Afterwards it can
// "close" the connection, "keep" it, or "forget" it as a firewall does.
[, $address, $response, $afterwards, $readiness] = $argv;
$server = stream_socket_server("tcp://$address");
$streams = [$server];
$forgotten = [];

while (true) {
    $readable = $streams;
    stream_select($readable, $none, $none, null);

    foreach ($readable as $index => $stream) {
        if ($stream === $server) {
            $streams[] = stream_socket_accept($server);
            continue;
        }

        $request = (string) fread($stream, 8192);
        if ($request !== '') {
            fwrite($stream, match (true) {
                str_starts_with($request, 'GET /readyz') => $readiness,
                str_contains($request, '?gateway ') => "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
                default => $response,
            });
        }
        if ($request === '' || $afterwards === 'close') {
            fclose($stream);
            unset($streams[$index]);
        } elseif ($afterwards === 'forget') {
            $forgotten[] = $stream;
            unset($streams[$index]);
        }
    }
}

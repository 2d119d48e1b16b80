<?php

declare(strict_types=1);

namespace Spillgate\Tests;

// Responds to each call with a fixed text, and to /readyz with another. Afterwards it can "close" the connection,
// "keep" it, or "forget" it as a firewall does.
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
            $isProbe = str_starts_with($request, 'GET /readyz');
            fwrite($stream, $isProbe ? $readiness : $response);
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

<?php

declare(strict_types=1);

namespace Spillgate\Tests;

// Responds to each call with a fixed text, and to /readyz with status 200. The third argument can be "close".
[, $address, $response, $afterwards] = $argv;
$server = stream_socket_server("tcp://$address");
$streams = [$server];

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
            fwrite($stream, $isProbe ? "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n" : $response);
        }
        if ($request === '' || $afterwards === 'close') {
            fclose($stream);
            unset($streams[$index]);
        }
    }
}

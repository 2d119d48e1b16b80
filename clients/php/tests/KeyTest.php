<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Spillgate\Key;

final class KeyTest extends TestCase
{
    public function testAllSpellingsOfAClientsAddressGiveTheKeyOfTheGateways(): void
    {
        $spellings = [
            '192.0.2.7' => ['192.0.2.7', '192.0.2.7:4711', ' 192.0.2.7 ', '::ffff:192.0.2.7', '64:ff9b::c000:207'],
            '2001:db8:1:2::/64' => ['2001:db8:1:2:3:4:5:6', '[2001:db8:1:2::9]:80', '"[2001:DB8:1:2::1]"'],
            '2001:db8::/64' => ['2001:0db8:0:0:ffff::', '2001:db8::1:80'],
            '2001:0:0:1::/64' => ['2001::1:0:0:0:1'],
            '0:0:0:1::/64' => ['::1:2:3:4:5'],
            '::/64' => ['::1', '::', '::192.0.2.7'],
            'fe80::/64' => ['fe80::1%eth0', '[fe80::1%eth0]:80'],
            '64:ff9b:1::c000:207' => ['64:ff9b:1::192.0.2.7'],
        ];

        foreach ($spellings as $key => $addresses) {
            self::assertSame(array_fill(0, count($addresses), $key), array_map(Key::ofAddress(...), $addresses));
        }
    }

    public function testATextThatIsNoAddressStaysAsItIs(): void
    {
        $texts = ['', 'unix:', 'abc', ':80', '192.0.2.256', "::1\0", "\xff", '2001:db8::/64', '::1, ::2'];

        self::assertSame($texts, array_map(Key::ofAddress(...), $texts));
    }
}

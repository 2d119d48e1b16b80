package io.github.spillgate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import java.util.List;
import org.junit.jupiter.api.Test;

class AddressKeyTest {
    @Test
    void anAddressIsSpelledAsTheGatewaysSpellIt() {
        String[][] cases = {
            {"192.0.2.1", "192.0.2.1"},
            {" 192.0.2.1:443", "192.0.2.1"},
            {"2001:DB8:1:2:3:4:5:6", "2001:db8:1:2::/64"},
            {"2001:db8:0:0:0:0:0:1", "2001:db8::/64"},
            {"2001:0:0:1::7", "2001:0:0:1::/64"},
            {"0:0:0:1::7", "0:0:0:1::/64"},
            {"2001:db8:10:0:1::", "2001:db8:10::/64"},
            {"0:0:0:0:0:0:0:1", "::/64"},
            {"::", "::/64"},
            {"::192.0.2.1", "::/64"},
            {"fe80:0:0:0:1:2:3:4%no-such-interface", "fe80::/64"},
            {"\"[2001:db8::1]:443\"", "2001:db8::/64"},
            {"::ffff:192.0.2.1", "192.0.2.1"},
            {"0:0:0:0:0:ffff:c000:201", "192.0.2.1"},
            {"64:ff9b::192.0.2.255", "192.0.2.255"},
            {"64:ff9b:1:0:0:0:c000:201", "64:ff9b:1::c000:201"},
            {"64:ff9b:1:0:0:5:0:0", "64:ff9b:1::5:0:0"},
            {"64:ff9b:1:0:2:0:3:4", "64:ff9b:1:0:2:0:3:4"},
        };

        for (String[] one : cases) {
            assertEquals(one[1], Spillgate.addressKey(one[0]), one[0]);
        }
    }

    @Test
    void anyOtherTextStaysAsItIs() {
        for (String text : List.of("", "localhost", "[localhost]", "cafe:80", ":", "1::2::3", "2001:db8::/64", "7")) {
            assertEquals(text, Spillgate.addressKey(text));
        }
        assertNull(Spillgate.addressKey(null));
    }
}

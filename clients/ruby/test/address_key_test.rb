# frozen_string_literal: true

require_relative "helper"

class AddressKeyTest < Minitest::Test
  include Helper

  ADDRESSES = {
    "192.0.2.7" => ["192.0.2.7", " 192.0.2.7 ", "192.0.2.7:4711", "::ffff:192.0.2.7", "::FFFF:c000:207", "64:ff9b::c000:207"],
    "2001:db8:1:2::/64" => ["2001:db8:1:2:3:4:5:6", "2001:0DB8:1:2::", "[2001:db8:1:2::9]:80", '"[2001:db8:1:2::1]"'],
    "2001:db8::/64" => ["2001:db8::1", "2001:db8:0:0:1::2", "2001:db8::192.0.2.7"],
    "2001:0:0:4::/64" => ["2001::4:5:6:7:8"],
    "0:0:5:6::/64" => ["0:0:5:6:7::"],
    "1:2:3:4::/64" => ["1:2:3:4:5:6:7::"],
    "::/64" => ["::1", "::", "::192.0.2.7"],
    "fe80::/64" => ["fe80::1%eth0", "[fe80::1%eth0]:80"],
    "64:ff9b::/64" => ["64:ff9b::1:c000:207"],
    "64:ff9b:1::c000:207" => ["64:ff9b:1::192.0.2.7"],
    "64:ff9b:1::5:0:0" => ["64:ff9b:1:0:0:5:0:0"],
    "64:ff9b:1:0:4::8" => ["64:ff9b:1:0:4:0:0:8"]
  }.freeze

  def test_all_spellings_of_an_address_give_one_key
    ADDRESSES.each do |key, texts|
      texts.each { |text| assert_equal key, Spillgate.address_key(text), text }
    end
    assert_equal "2001:db8::/64", Spillgate.address_key(IPAddr.new("2001:db8::1"))
  end

  def test_a_value_that_is_no_address_stays_text
    ["", "unix:", "cafe", "192.0.2.7/8", "192.0.2.256", "1::2::3", "2001:db8::/64", "zoë", "\xff"].each do |text|
      assert_equal text, Spillgate.address_key(text)
    end
    assert_equal "", Spillgate.address_key(nil)
  end

  def test_a_rule_for_gateways_counts_under_the_same_key
    node = started(more: "[[rule]]\nname = 'site'\nlimits = [{ limit = 'api' }]")

    ADDRESSES.each do |key, texts|
      texts.each do |text|
        Net::HTTP.start("127.0.0.1", node.port, nil) { |http| http.get("/v1/allow/site", "x-forwarded-for" => text) }
        assert_equal 1, node.used(key), text
        client_of(node).reset("api", key)
      end
    end
  end
end

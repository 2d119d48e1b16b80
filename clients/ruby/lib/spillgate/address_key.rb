# frozen_string_literal: true

require "ipaddr"

module Spillgate
  # Makes keys of the addresses of clients, as the daemon's rules for gateways do.
  module AddressKey
    # A proxy may add quotes, brackets, a zone or a port.
    ADDRESS = /\A[\s"\[]*(?:(?<bare>[\d.]+):\d+|(?<bare>[\h.:]+))(?:[\]%]|[\s"]*\z)/
    # These end with an IPv4 address. They come from a listener for both versions, and from NAT64.
    WITH_IPV4 = [IPAddr.new("::ffff:0:0/96"), IPAddr.new("64:ff9b::/96")].freeze
    # In NAT64's addresses for local use, the place of the IPv4 address varies.
    LOCAL_NAT64 = IPAddr.new("64:ff9b:1::/48")

    class << self
      def of(text)
        address = parse(text) or return text
        return address.to_s if address.ipv4? || LOCAL_NAT64.include?(address)
        return IPAddr.new_ntoh(address.hton[-4..]).to_s if WITH_IPV4.any? { |network| network.include?(address) }

        "#{address.mask(64)}/64"
      end

      private

      def parse(text)
        bare = text.b[ADDRESS, "bare"]
        IPAddr.new(bare) if bare
      rescue IPAddr::Error
        nil
      end
    end
  end

  private_constant :AddressKey
end

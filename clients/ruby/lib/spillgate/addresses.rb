# frozen_string_literal: true

require_relative "dialer"
require_relative "endpoint"

module Spillgate
  # Finds the addresses and their access tokens, in the options and in the environment.
  module Addresses
    DEFAULT = "http://127.0.0.1:8470"
    # An access token may have slashes, so URI can't find it.
    WITH_TOKEN = %r{\A(?!unix:)(?<scheme>\w+://)?(?:[^:]*:)?(?<token>.*)@(?<rest>.*)\z}
    BYTE_ORDER_MARK = "\uFEFF".b

    class << self
      # Returns the endpoints in order of preference.
      def endpoints(urls, token, tls)
        defaults = [split(ENV.fetch("SPILLGATE_URLS", nil)), split(ENV.fetch("SPILLGATE_URL", nil)), [DEFAULT]]
        addresses = [split(urls), *defaults].find(&:any?)

        tokens = [token.to_s, *addresses.map { |address| token_in(address) }]
        given_token = tokens.find { |text| !text.empty? }

        addresses.map do |address|
          name = address.sub(WITH_TOKEN, '\k<scheme>\k<rest>')
          default_token = defaults.flatten.include?(address) ? ENV.fetch("SPILLGATE_TOKEN", "") : ""
          Endpoint.new(name, Dialer.new(name, tls), first_token(given_token || default_token))
        end
      end

      private

      def split(list)
        Array(list).join(",").scan(/[^\s,;]+/).map { |address| address.sub(%r{/+\z}, "") }
      end

      def token_in(address)
        address[WITH_TOKEN, "token"].to_s.b.gsub(/%\h\h/) { |escape| escape[1, 2].hex.chr }
      end

      # Returns the first line of a token file's text.
      def first_token(text)
        token = text.b.delete_prefix(BYTE_ORDER_MARK).strip[/.*/].strip
        raise ArgumentError, "the access token has a control character, which no header can carry" if token.match?(/[[:cntrl:]]/)

        token
      end
    end
  end

  private_constant :Addresses
end

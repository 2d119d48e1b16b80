# frozen_string_literal: true

require_relative "spillgate/address_key"
require_relative "spillgate/client"
require_relative "spillgate/version"

# A client for the rate limiter spillgate.
module Spillgate
  # In place of a key, this lets a request pass the middleware uncounted.
  SKIP = Object.new.freeze

  # Only the middleware needs Rack.
  autoload :Middleware, File.expand_path("spillgate/middleware", __dir__)

  @mutex = Mutex.new

  class << self
    attr_writer :client

    # The client that the middleware and Rack::Attack use. Unless you set one, it has the default options.
    def client
      @client || @mutex.synchronize { @client ||= Client.new }
    end

    # Returns the key for a client's address. For IPv6 that is the /64, because one client has all of it.
    # A value that is no address counts as its text.
    def address_key(address) = AddressKey.of(address.to_s)
  end
end

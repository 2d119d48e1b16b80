# frozen_string_literal: true

require "openssl"
require "socket"
require "uri"
require_relative "clock"
require_relative "errors"

module Spillgate
  # Opens sockets to one address.
  class Dialer
    def initialize(address, tls)
      @uri = parse(address)
      raise ArgumentError, "the address #{address.inspect} must be like http://host:port or unix:/path" unless unix? || web?
      raise ArgumentError, "the address #{address.inspect} must begin with https://, because tls is set" if tls && !secure?

      @context = tls_context(tls || {}) if secure?
    end

    # The value of the header Host.
    def host = unix? ? "localhost" : "#{@uri.host}:#{@uri.port}"

    # What stands before the path of each request.
    def base_path = unix? ? "" : @uri.path

    # It takes a thread, because nothing else bounds the lookup of a host's name before Ruby 3.3.
    def open(deadline)
      thread = Thread.new do
        connect
      rescue StandardError => e
        e
      end
      raise TimedOut unless thread.join(Clock.left_until(deadline))
      raise thread.value if thread.value.is_a?(StandardError)

      thread.value
    ensure
      thread&.kill
    end

    private

    def parse(address)
      URI(address)
    rescue URI::Error
      URI("")
    end

    def unix? = @uri.scheme == "unix" && !@uri.path.to_s.empty?
    def web? = @uri.is_a?(URI::HTTP) && !@uri.host.to_s.empty? && @uri.port.between?(1, 65_535)
    def secure? = @uri.scheme == "https"

    def tls_context(params)
      context = OpenSSL::SSL::SSLContext.new
      context.set_params(params)
      context.setup
      context
    rescue NoMethodError, OpenSSL::OpenSSLError => e
      raise ArgumentError, "the option tls is wrong: #{e.message}"
    end

    def connect
      return Socket.unix(@uri.path) if unix?

      socket = Socket.tcp(@uri.hostname, @uri.port)
      socket.setsockopt(:TCP, :NODELAY, true)
      secure? ? shake_hands(socket) : socket
    end

    def shake_hands(socket)
      session = OpenSSL::SSL::SSLSocket.new(socket, @context)
      session.hostname = @uri.hostname
      connected = session.connect
    ensure
      socket.close unless connected
    end
  end

  private_constant :Dialer
end

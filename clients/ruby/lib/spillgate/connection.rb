# frozen_string_literal: true

require "openssl"
require "strscan"
require_relative "clock"

module Spillgate
  # HTTP/1.1 on one socket. Net::HTTP has no deadline for a whole request, and does not say whether it has written one.
  class Connection
    ERRORS = [IOError, SystemCallError, SocketError, OpenSSL::OpenSSLError].freeze
    # A firewall may forget an idle connection.
    LONGEST_IDLE = 30
    LONGEST_RESPONSE = 16 * 1024 * 1024

    def initialize(socket)
      @socket = socket
    end

    # Sends a request, and returns the response's status, headers and body.
    def exchange(request, deadline)
      @deadline = deadline
      @input = StringScanner.new("".b)
      write(request)

      status, headers = read_head
      body = read_body(headers)

      @used_at = Clock.now
      close if headers["connection"]&.casecmp?("close") || !@input.eos?
      [status, headers, body]
    end

    def reusable? = Clock.now - @used_at < LONGEST_IDLE && !closed_by_node?

    # An idle connection has nothing to read, unless the node has closed it.
    def closed_by_node?
      @socket.read_nonblock(1, exception: false) != :wait_readable
    rescue *ERRORS
      true
    end

    def close = @socket.to_io.close

    private

    def write(text)
      until text.empty?
        written = @deadline.when_ready(@socket) { @socket.write_nonblock(text, exception: false) }
        text = text.byteslice(written..)
      end
    end

    def read_head
      status = read_line[%r{\AHTTP/1\.[01] ([2-5]\d\d)\b}, 1] or raise IOError, "the response is not HTTP"

      headers = {}
      until (line = read_line).empty?
        name, _, value = line.force_encoding(Encoding::UTF_8).scrub.partition(":")
        headers[name.downcase] = value.strip
      end
      [status.to_i, headers]
    end

    def read_body(headers)
      return read_chunks if headers.key?("transfer-encoding")
      return read_bytes(Integer(headers["content-length"], 10, exception: false)) if headers.key?("content-length")

      nil while receive
      read_bytes(@input.rest_size)
    end

    def read_chunks
      body = "".b
      until (size = read_line[/\A\h+/]&.hex)&.zero?
        body << read_bytes(size)
        read_line
      end

      nil until read_line.empty? # the trailers
      body
    end

    def read_line
      receive_more until (line = @input.scan_until(/\n/))
      line.chomp
    end

    def read_bytes(size)
      raise IOError, "the response has an invalid length" unless size&.between?(0, LONGEST_RESPONSE)

      receive_more while @input.rest_size < size
      @input.peek(size).tap { @input.pos += size }
    end

    def receive_more
      receive or raise EOFError, "the node has closed the connection"
    end

    # Returns nil at the end of the stream.
    def receive
      raise IOError, "the response is too long" if @input.string.bytesize > LONGEST_RESPONSE

      piece = @deadline.when_ready(@socket) { @socket.read_nonblock(16_384, exception: false) }
      @input << piece if piece
    end
  end

  private_constant :Connection
end

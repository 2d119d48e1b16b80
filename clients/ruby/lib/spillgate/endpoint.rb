# frozen_string_literal: true

require_relative "clock"
require_relative "connection"
require_relative "deadline"
require_relative "errors"
require_relative "response"

module Spillgate
  # Sends HTTP requests to one address, over connections that it keeps open.
  class Endpoint
    # The address for messages. It has no access token.
    attr_reader :name
    # When the last response was read.
    attr_reader :responded_at

    def initialize(name, dialer, token)
      @name = name
      @dialer = dialer

      @headers = "host: #{dialer.host}\r\ncontent-type: application/json\r\n".b
      @headers << "authorization: Bearer #{token}\r\n" unless token.empty?

      @mutex = Mutex.new
      @idle = []
      @responded_at = -Float::INFINITY
    end

    # Returns a response with a status below 500, or raises a Failure. Calls the block for each 100 ms of silence.
    def request(method, path, body, timeout, &)
      text = "#{method} #{@dialer.base_path}#{path} HTTP/1.1\r\n#{@headers}content-length: #{body.bytesize}\r\n\r\n"
      response = exchange(text.b << body.b, timeout, &)
      @responded_at = Clock.now
      return response if response.status < 500

      from_node = response.headers["content-type"] == "application/problem+json"
      raise Failure.new(response.problem, may_have_counted: response.may_have_counted?, from_node:, status: response.status)
    end

    def close_idle_connections = with_idle { |idle| idle.each(&:close).clear }

    # Whether the node has closed the connection that the next request would take. All idle ones are then dropped.
    def notice_close
      with_idle { |idle| idle.any? && idle.last.closed_by_node? && idle.each(&:close).clear }
    end

    # The default would show the access token.
    def inspect = "#<#{self.class} #{name}>"

    private

    def exchange(text, timeout, &)
      deadline = Deadline.new(timeout, &)
      connection = idle_connection || Connection.new(@dialer.open(deadline))

      response = Response.new(name, *connection.exchange(text, deadline))
      with_idle { |idle| idle.push(connection) }
      response
    rescue TimedOut, Errno::ETIMEDOUT
      raise Failure.new("no response within #{timeout} s", may_have_counted: !connection.nil?, timed_out: true)
    rescue *Connection::ERRORS => e
      raise Failure.new(e.message, may_have_counted: !connection.nil?)
    ensure
      # also if the application interrupts the thread, or the late response would decide the next request
      connection&.close unless response
    end

    def idle_connection
      while (connection = with_idle(&:pop))
        return connection if connection.reusable?

        connection.close
      end
    end

    # A forked process must not share the connections of its parent.
    def with_idle
      @mutex.synchronize do
        @idle.clear unless @pid == Process.pid
        @pid = Process.pid
        yield @idle
      end
    end
  end

  private_constant :Endpoint
end

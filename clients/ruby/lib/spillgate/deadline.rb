# frozen_string_literal: true

require "io/wait"
require_relative "clock"
require_relative "errors"

module Spillgate
  # Bounds the waits of one attempt.
  #
  # In a busy process, other threads can keep Ruby's global lock until the time is up. So a few short waits are allowed
  # beyond it, as long as each succeeds. Otherwise load would make a healthy node seem to hang, and switch the limits off.
  class Deadline
    SHORT_WAIT = 0.1
    LATE_WAITS = 5

    def initialize(timeout)
      @end = Clock.now + timeout
      @short_wait = [timeout, SHORT_WAIT].min
      @late_waits = 0
    end

    # Returns the seconds that the next wait may take.
    def next_wait
      left = @end - Clock.now
      @late_waits += 1 unless left.positive?
      raise TimedOut if @late_waits > LATE_WAITS

      [left, @short_wait].max
    end

    # Repeats the block while it returns :wait_readable or :wait_writable.
    def when_ready(socket)
      while (result = yield).is_a?(Symbol)
        socket.to_io.public_send(result, next_wait) or raise TimedOut
      end
      result
    end
  end

  private_constant :Deadline
end

# frozen_string_literal: true

require "io/wait"
require_relative "clock"
require_relative "errors"

module Spillgate
  # Bounds the waits of one attempt.
  #
  # Other threads can keep Ruby's global lock, and the process can be stopped. That must not make a healthy node seem to
  # hang, which would switch the limits off. So only the time in waits counts, and no more of it than each has asked for.
  # A few waits are also allowed beyond the timeout, as long as each succeeds.
  class Deadline
    SHORT_WAIT = 0.1
    LATE_WAITS = 5

    # The block is called after each short wait in vain.
    def initialize(timeout, &on_silence)
      @left = timeout
      @short_wait = [timeout, SHORT_WAIT].min
      @late_waits = 0
      @on_silence = on_silence
    end

    # Repeats the block until it succeeds. It gets the seconds that it may wait.
    def wait(&)
      @late_waits += 1 unless @left.positive?
      raise TimedOut if @late_waits > LATE_WAITS

      seconds = @short_wait
      until succeeds_within?(seconds, &)
        raise TimedOut unless @left.positive?

        @on_silence&.call
        seconds = [@left, @short_wait].min
      end
    end

    # Repeats the block while it returns :wait_readable or :wait_writable.
    def when_ready(socket)
      while (result = yield).is_a?(Symbol)
        wait { |seconds| socket.to_io.public_send(result, seconds) }
      end
      result
    end

    private

    def succeeds_within?(seconds)
      begun = Clock.now
      has_succeeded = yield(seconds)
      @left -= has_succeeded ? [Clock.now - begun, seconds].min : seconds

      # A response may have arrived while this thread was waiting for the global lock.
      has_succeeded || yield(0)
    end
  end

  private_constant :Deadline
end

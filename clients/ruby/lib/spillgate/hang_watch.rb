# frozen_string_literal: true

require_relative "clock"
require_relative "deadline"
require_relative "errors"

module Spillgate
  # Tells a node that hangs from one that holds a check, long before the check's timeout.
  class HangWatch
    PROBE_TIMEOUT = 1
    # how long a suspicion lasts without a new sign
    MEMORY = 1

    def initialize(endpoint)
      @endpoint = endpoint

      @mutex = Mutex.new
      @missed_at = -Float::INFINITY
    end

    # Any response of the node ends the suspicion.
    def suspects? = @missed_at > @endpoint.responded_at && Clock.now - @missed_at < MEMORY

    # Takes note of a call that has had no response for a while. One probe serves all such calls.
    def note_silence
      @mutex.synchronize do
        next if @probe&.alive? || Clock.now - @endpoint.responded_at < Deadline::SHORT_WAIT

        @probe = Thread.new { probe }
      end
    rescue ThreadError
      nil # the call can still get its response
    end

    private

    def probe
      @endpoint.request("GET", "/readyz", "", PROBE_TIMEOUT) { @missed_at = Clock.now }
    rescue Failure => e
      @missed_at = Clock.now unless e.from_node?
    end
  end

  private_constant :HangWatch
end

# frozen_string_literal: true

require_relative "clock"
require_relative "errors"
require_relative "hang_watch"

module Spillgate
  # An endpoint with a circuit breaker. After a failure, only its /readyz brings it back.
  #
  # The state is :up, :down if the node fails quickly, or :silent if it lets requests time out.
  # A node that is up, but seems to hang, shows as :suspect.
  class Node
    PROBE_INTERVAL = 1
    # how long a call waits for /readyz
    PROBE_WAIT = 0.1

    def initialize(endpoint, timeout, log)
      @endpoint = endpoint
      @timeout = timeout
      @log = log

      @mutex = Mutex.new
      @state = :up
      @watch = HangWatch.new(endpoint)
    end

    def name = @endpoint.name

    def post(path, body, watched:)
      @endpoint.request("POST", path, body, @timeout) { @watch.note_silence if watched }
    rescue Failure => e
      leave(e) unless only_slow?(e)
      raise
    end

    # Returns the state. If a probe is due, it first starts one, and waits a moment for that.
    def probed_state
      start_probe&.join(PROBE_WAIT) unless @state == :up
      @state == :up && @watch.suspects? ? :suspect : @state
    end

    private

    # Without this, one key that waits for far peers would let all other keys pass uncounted.
    def only_slow?(failure) = failure.timed_out? && readiness(PROBE_WAIT) == :up

    def leave(failure)
      @mutex.synchronize do
        if @state == :up
          @probe_at = Clock.now + PROBE_INTERVAL
          @log.left(name, failure.message)
          # If the node's machine is gone, nothing else closes these.
          @endpoint.close_idle_connections
        end
        @state = state_after(failure)
      end
    end

    # A fork ends the probe's thread in the child, which therefore starts its own.
    def start_probe
      @mutex.synchronize do
        next if @state == :up || @probe&.alive? || Clock.now < @probe_at

        @probe = Thread.new { probe }
      end
    end

    # It may take the whole timeout, so that a distant node can come back too.
    def probe
      state = readiness(@timeout)

      @mutex.synchronize do
        @probe_at = Clock.now + PROBE_INTERVAL
        @state = state
        @log.back(name) if state == :up
      end
    end

    def readiness(timeout)
      @endpoint.request("GET", "/readyz", "", timeout)
      :up
    rescue Failure => e
      state_after(e)
    end

    def state_after(failure) = failure.timed_out? ? :silent : :down
  end

  private_constant :Node
end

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
    # A node that takes over from a suspected one may be distant.
    SUCCESSOR_WAIT = 0.5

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
      # If a firewall has forgotten these, or the node's machine is gone, each would cost a request.
      @endpoint.close_idle_connections

      leave(e) unless only_slow?(e)
      raise
    end

    # A node that has closed a connection may be drained, or between two processes. A new connection would wait.
    def leave_if_closing
      @endpoint.request("GET", "/readyz", "", PROBE_WAIT) if @state == :up && @endpoint.notice_close
    rescue Failure => e
      # also after a timeout, the node remains a last resort
      leave(Failure.new(e.message, may_have_counted: false))
    end

    # Returns the state. If a probe is due, it first starts one, and waits a moment for that.
    def probed_state
      start_probe&.join(PROBE_WAIT) unless @state == :up
      @state == :up && @watch.suspects? ? :suspect : @state
    end

    # Returns the state of a node that is up, after asking it.
    def confirmed_state
      failure = lack_of_response([@timeout, SUCCESSOR_WAIT].min) or return :up
      return :suspect if failure.timed_out?

      leave(failure)
      :down
    end

    private

    # Without this, one key that waits for far peers would let all other keys pass uncounted.
    def only_slow?(failure) = failure.timed_out? && lack_of_response(PROBE_WAIT).nil?

    # Returns a Failure or nil. A node that is cut off from some peers is not ready, but still decides checks.
    def lack_of_response(timeout)
      @endpoint.request("GET", "/readyz", "", timeout)
      nil
    rescue Failure => e
      e unless e.from_node?
    end

    def leave(failure)
      @mutex.synchronize do
        if @state == :up
          @probe_at = Clock.now + (failure.timed_out? ? 0 : PROBE_INTERVAL)
          @log.left(name, failure.message)
        end
        @state = state_after(failure)
      end

      # No call asks a silent node, so only a waiting probe sees its return.
      start_probe if failure.timed_out?
    end

    # A fork ends the probe's thread in the child, which therefore starts its own.
    def start_probe
      @mutex.synchronize do
        next if @state == :up || @probe&.alive? || Clock.now < @probe_at

        @probe_at = Clock.now + PROBE_INTERVAL
        @probe = Thread.new { probe }
      end
    rescue ThreadError
      nil # a later call tries again
    end

    # It may take the whole timeout, so that a distant node can come back too.
    def probe
      state = readiness(@timeout)

      @mutex.synchronize do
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

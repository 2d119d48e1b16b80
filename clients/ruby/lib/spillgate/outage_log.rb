# frozen_string_literal: true

require_relative "clock"

module Spillgate
  # Reports an outage in a few lines, however many requests it affects.
  class OutageLog
    INTERVAL = 60
    OUTCOMES = { allow: "passed uncounted", deny: "were denied", error: "failed" }.freeze

    def initialize(logger, policy)
      raise ArgumentError, "the logger must respond to warn" unless logger.nil? || logger.respond_to?(:warn)

      @logger = logger
      @outcome = OUTCOMES.fetch(policy)

      @mutex = Mutex.new
      @unreported = 0
      @written_at = Hash.new(-Float::INFINITY)
    end

    def left(address, cause) = write("spillgate is unavailable at #{address}: #{cause}")

    def back(address)
      synchronize do
        report
        write("spillgate is back at #{address}")
      end
    end

    # Counts a check that no node has decided.
    def undecided(cause)
      synchronize do
        @unreported += 1
        @cause = cause
        report_when_due
      end
    end

    # Reports a later address that rejects the access token.
    def skipped(address, rejection)
      synchronize do
        next unless due?(address)

        @written_at[address] = Clock.now
        write("#{rejection}; the next address is asked instead")
      end
    end

    private

    # A forked process leaves the earlier requests for its parent to report.
    def synchronize
      @mutex.synchronize do
        @unreported = 0 unless @pid == Process.pid
        @pid = Process.pid
        yield
      end
    end

    def due?(topic) = Clock.now - @written_at[topic] >= INTERVAL

    # The count must come out even if no further request does, or if the process ends first.
    def report_when_due
      return report if due?(:undecided)

      @exit_handler ||= at_exit { synchronize { report } }
      return if @timer&.alive?

      seconds = @written_at[:undecided] + INTERVAL - Clock.now
      @timer = Thread.new { report_after([seconds, 0].max) }
    rescue ThreadError
      nil # the next request tries again
    end

    def report_after(seconds)
      sleep(seconds)

      synchronize do
        @timer = nil
        report_when_due if @unreported.positive?
      end
    end

    def report
      return if @unreported.zero?

      write("requests that #{@outcome}, because spillgate did not decide them: #{@unreported} (#{@cause})")
      @unreported = 0
      @written_at[:undecided] = Clock.now
    end

    def write(line)
      @logger ? @logger.warn(line) : $stderr.write("#{line}\n") # Kernel#warn is silent under -W0
    rescue StandardError
      nil # a failing log must not fail the request
    end
  end

  private_constant :OutageLog
end
